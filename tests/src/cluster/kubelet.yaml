apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication:
  anonymous: { enabled: false }
  x509: { clientCAFile: CLUSTER/ca.crt }
authorization: { mode: Webhook }
clusterDomain: cluster.local
clusterDNS: [10.96.0.10]
resolvConf: CLUSTER/resolv.conf
podLogsDir: /var/log/pods
# A cgroup of our own, under which all pods are; nothing of the machine's is touched.
cgroupDriver: cgroupfs
cgroupRoot: /CGROUP
enforceNodeAllocatable: [pods]
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
# Pods that are deleted and images that are not there are seen at once.
syncFrequency: SYNC_PERIOD
serializeImagePulls: false
imageGCHighThresholdPercent: 100
evictionHard: { nodefs.available: "0%", imagefs.available: "0%", memory.available: "50Mi" }
