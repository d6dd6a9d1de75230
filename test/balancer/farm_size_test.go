//go:build !race

package balancer

// The size of the long run of TestReadYourWritesAcrossProxies.
const farmProxies, farmReads = 20, 10_000
