# Three replicas of the shop, each with a node inside. NOT RUN: no Kubernetes has run this file. Only its BUS and its
# host names have been tried, on processes in network namespaces. See mq/docs/start/three-replicas.md.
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
  replicas: 3
  podManagementPolicy: Parallel # a new cluster waits for all its nodes
  minReadySeconds: 30 # time to catch up; a probe that calls bus.Embedded().Ready needs no such guess
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 30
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
            - {name: BUS, value: "node:/var/lib/shop?hosts=shop-0.bus,shop-1.bus,shop-2.bus&secret-file=/run/secrets/bus/secret"}
            - {name: LISTEN, value: ":8080"}
          readinessProbe:
            tcpSocket: {port: 8080}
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
