//go:build race

package balancer

// Twenty pgproxies with the race detector would need more than two CPUs. The part "setups" also runs without it.
const farmProxies, farmReads = 4, 1000
