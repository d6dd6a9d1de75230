//go:build !race

package robustness

// memoryFactor scales the memory limits of the tests. It is 1 without the race detector.
const memoryFactor = 1
