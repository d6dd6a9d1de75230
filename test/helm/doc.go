// Package helm tests the chart in deploy/helm with real helm, etcd and kube-apiserver programs, which
// scripts/install-kubernetes.sh puts into bin/kubernetes.
//
// There is no kubelet, so no pod runs. The test builds the pod's file system from the objects in the API server, and
// starts pgproxy there as the pod's user. It needs root, and runs in a network namespace that has only loopback.
package helm
