# A pod in every namespace that no scheduler takes, for binding by hand.
apiVersion: v1
kind: Pod
metadata: {name: free, namespace: $NS}
spec:
  schedulerName: nobody
  containers: [{name: c, image: "example.com/anything"}]
