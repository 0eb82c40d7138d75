# Three nodes on Kubernetes 1.31 or later. mq/docs/operations/deploy.md says what has been tested.
# First make the cluster's secret:
#
#   vivarium secret | kubectl create secret generic mq --from-file=secret=/dev/stdin
apiVersion: v1
kind: Service
metadata:
  name: mq
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: mq}
  ports:
    - {name: kafka, port: 9092}
    - {name: zookeeper, port: 2181}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mq
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: mq}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mq
spec:
  serviceName: mq
  replicas: 3
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate} # may stop a pod while another is not ready: update only while all are
  selector:
    matchLabels: {app: mq}
  template:
    metadata:
      labels: {app: mq}
    spec:
      terminationGracePeriodSeconds: 40
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: mq}
      containers:
        - name: node
          image: vivarium:local # built and loaded as deploy.md shows; with a registry, name that here
          imagePullPolicy: IfNotPresent
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          env:
            - name: ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          args:
            - "node"
            - "-id=$(ID)"
            - "-hosts=mq-1.mq.$(NAMESPACE).svc,mq-2.mq.$(NAMESPACE).svc,mq-3.mq.$(NAMESPACE).svc"
            - "-data=/var/lib/vivarium"
            - "-listen=0.0.0.0"
            - "-metrics=0.0.0.0:9404"
            - "-secret-file=/run/secrets/mq/secret"
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: zookeeper, containerPort: 2181}
            - {name: quorum, containerPort: 2888}
            - {name: metrics, containerPort: 9404}
          livenessProbe:
            httpGet: {path: /live, port: 9404}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /serving, port: 9404}
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /var/lib/vivarium}
            - {name: secret, mountPath: /run/secrets/mq, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: mq, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
