# Created in every namespace for the binding cases. Its scheduler does not exist, so it stays unbound.
apiVersion: v1
kind: Pod
metadata: {name: free, namespace: $NS}
spec:
  schedulerName: nobody
  containers: [{name: c, image: "example.com/anything"}]
