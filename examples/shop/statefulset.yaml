# Three replicas of the shop, each with a node inside. Further replicas are their clients.
# mq/docs/operations/deploy.md says what has been tested, how to update, and how to migrate from file:.
#
#   vivarium secret | kubectl create secret generic bus --from-file=secret=/dev/stdin
apiVersion: v1
kind: Service
metadata:
  name: bus # gives the pods their names
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other before they are ready
  selector: {app: shop}
  ports:
    - {name: kafka, port: 9092}
---
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: {app: shop}
  ports:
    - {name: http, port: 80, targetPort: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop
spec:
  serviceName: bus
  replicas: 3 # or more, but never fewer than the hosts
  podManagementPolicy: Parallel # a new cluster waits for all its nodes
  updateStrategy: {type: RollingUpdate} # may stop a pod while another is not ready: update only while all are
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 45 # 15 s for the HTTP server, and 25 s for Client.Run
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: shop}
      containers:
        - name: shop
          image: shop:local
          imagePullPolicy: IfNotPresent
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          env:
            - {name: BUS, value: "node:/var/lib/shop?hosts=shop-0.bus,shop-1.bus,shop-2.bus&secret-file=/run/secrets/bus/secret&unlisted=client"}
            - {name: LISTEN, value: ":8080"}
          lifecycle: {preStop: {sleep: {seconds: 3}}} # requests keep arriving for a moment after a pod's deletion
          readinessProbe:
            httpGet: {path: /serving, port: 8080}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/shop}
            - {name: secret, mountPath: /run/secrets/bus, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: bus, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
