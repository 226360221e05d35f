# Stands in for Cilium's agents, in which the test runs commands. It handles no traffic.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cilium}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: cilium-stand-in, namespace: kube-system}
data:
  cilium: |
    #!/bin/sh
    # The files in /var/run/cilium/state describe the installation. answers.py does the rest.
    [ "$1" = status ] && exec cat /var/run/cilium/state/status.json
    exec curl -sS --fail-with-body --unix-socket /var/run/cilium/state/socket "http://localhost/$1/$2"
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cilium, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: cilium}}
  template:
    metadata: {labels: {k8s-app: cilium}}
    spec:
      hostNetwork: true
      nodeSelector: {with-cilia: "yes"}
      containers:
        - name: cilium-agent
          image: $image
          command: [pause]
          volumeMounts: [{name: stand-in, mountPath: /stand-in}, {name: state, mountPath: /var/run/cilium/state}]
      volumes:
        - {name: stand-in, configMap: {name: cilium-stand-in, defaultMode: 0755}}
        - {name: state, hostPath: {path: $directory}}
