# A static pod that keeps the VIP of the Kubernetes API server on one control plane node. Copy it to
# /etc/kubernetes/manifests/baton.yaml, as docs/how-to/containers.md describes.
apiVersion: v1
kind: Pod
metadata:
  name: baton
  namespace: kube-system
  annotations:
    # Kubernetes 1.29 and older do not know `appArmorProfile`.
    container.apparmor.security.beta.kubernetes.io/baton: unconfined
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  terminationGracePeriodSeconds: 30
  containers:
    - name: baton
      image: localhost/baton:0.5.0
      imagePullPolicy: Never
      env:
        # Messages then name the commands for a static pod.
        - name: BATON_STATIC_POD
          value: "1"
      # Set no CPU limit, because throttling delays heartbeats.
      resources:
        requests:
          cpu: 100m
          memory: 64Mi
      securityContext:
        capabilities:
          add: [NET_ADMIN, NET_RAW, SYS_ADMIN, SYS_NICE, IPC_LOCK]
        appArmorProfile:
          type: Unconfined
        seLinuxOptions:
          type: spc_t
      volumeMounts:
        - name: config
          mountPath: /etc/baton
        - name: data
          mountPath: /var/lib/baton
        # Lets the agent track the connections of the host's services without polling.
        - name: cgroup
          mountPath: /sys/fs/cgroup
          readOnly: true
  volumes:
    - name: config
      hostPath:
        path: /opt/baton/config
        type: Directory
    - name: data
      hostPath:
        path: /opt/baton/data
        type: Directory
    - name: cgroup
      hostPath:
        path: /sys/fs/cgroup
        type: Directory
