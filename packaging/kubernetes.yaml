# Three nodes with users and backups. Set `image` to where you have pushed the image that Containerfile describes. Write users.json
# with passwords of your own; its last entry lets the probes in:
#
#   [{"username": "admin", "password": "PASSWORD1", "perms": ["all"]},
#    {"username": "app", "password": "PASSWORD2", "perms": ["query", "execute", "status"]},
#    {"username": "*", "perms": ["ready"]}]
#
#   kubectl create secret generic rqlite-users --from-file=users.json
#   kubectl create secret generic rqlite-backup --from-literal=BACKUP=s3://bucket/shop --from-literal=AWS_REGION=... \
#       --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#   kubectl apply -f packaging/kubernetes.yaml
#
# The same commands recover the database if the volumes are lost. Clients use http://rqlite:4001. There is no TLS, so only pods with the
# label `rqlite-client: "true"` can reach that port. Before you open it to others, read docs/guide/security.md.
apiVersion: v1
kind: Service
metadata:
  name: rqlite
spec:
  selector:
    app: rqlite
  ports:
    - name: http
      port: 4001
---
# Here the nodes find each other. That has to work before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: rqlite-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: rqlite
  ports:
    - name: http
      port: 4001
    - name: raft
      port: 4002
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rqlite
spec:
  serviceName: rqlite-nodes
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: rqlite
  template:
    metadata:
      labels:
        app: rqlite
    spec:
      # A stop answers the requests that are running, and hands over leadership.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: rqlite
      containers:
        - name: rqlite
          image: rqlite
          args:
            - -disco-mode=dns
            - -disco-config={"name":"rqlite-nodes"}
            - -bootstrap-expect=3
            - -join-attempts=120
            - -join-interval=1s
            - -auth=/etc/rqlite/users.json
            - -join-as=admin
          envFrom:
            - secretRef:
                name: rqlite-backup
          env:
            - name: NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: HTTP_ADV_ADDR
              value: $(NODE_ID).rqlite-nodes:4001
            - name: RAFT_ADV_ADDR
              value: $(NODE_ID).rqlite-nodes:4002
          ports:
            - name: http
              containerPort: 4001
            - name: raft
              containerPort: 4002
          # A rolling restart goes on only when this node has applied all writes. That can take any time, so the probe never gives up.
          startupProbe:
            httpGet:
              path: /readyz?sync&timeout=4s
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 1000000
          # There is no liveness probe: a node ends by itself if it can't go on, and no restart mends a lost quorum.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
          volumeMounts:
            - name: data
              mountPath: /rqlite/file
            - name: users
              mountPath: /etc/rqlite
              readOnly: true
      volumes:
        - name: users
          secret:
            secretName: rqlite-users
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi
---
# Whoever can reach the Raft port can act as a node, so only the nodes can. The network of the cluster has to support this: Calico and
# Cilium do, and Flannel alone ignores it. Probes always get through.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rqlite
spec:
  podSelector:
    matchLabels:
      app: rqlite
  policyTypes: ["Ingress"]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app: rqlite
      ports:
        - port: 4001
        - port: 4002
    - from:
        - podSelector:
            matchLabels:
              rqlite-client: "true"
      ports:
        - port: 4001
---
# At most one node is away while machines are maintained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rqlite
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: rqlite
