# Mailpit, a mail sink: it accepts every email, delivers none, and shows them in a browser. For demos only. The Secret inbox-tls must hold a
# self-signed certificate for inbox.records.svc, which `make demo` creates.
apiVersion: v1
kind: Secret
metadata:
  name: inbox
  namespace: records
stringData:
  url: smtp://inbox.records.svc:1025
---
apiVersion: v1
kind: Service
metadata:
  name: inbox
  namespace: records
spec:
  selector:
    app: inbox
  ports:
  - {name: smtp, port: 1025}
  - {name: http, port: 8025}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: inbox
  namespace: records
spec:
  selector:
    matchLabels:
      app: inbox
  template:
    metadata:
      labels:
        app: inbox
    spec:
      nodeSelector:
        topology.kubernetes.io/region: us-west-2
      securityContext:
        runAsNonRoot: true
        runAsUser: 10007
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: mailpit
        image: docker.io/axllent/mailpit:v1.30
        command:
        - /mailpit
        - --disable-version-check
        - --smtp-disable-rdns
        - --smtp-require-starttls
        - --smtp-tls-cert=/tls/tls.crt
        - --smtp-tls-key=/tls/tls.key
        ports:
        - containerPort: 1025
        - containerPort: 8025
        readinessProbe:
          httpGet:
            path: /readyz
            port: 8025
          periodSeconds: 1
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
        volumeMounts:
        - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
      - name: tls
        secret:
          secretName: inbox-tls
