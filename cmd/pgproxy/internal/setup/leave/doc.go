// Package leave implements pgproxy leave, which removes this host from its cluster.
//
// decide.go decides whether the cluster can do without the host. cluster.go plans the steps that change the cluster,
// and leave.go those that follow on this host. Each step is safe to repeat.
package leave
