//go:build race

package robustness

// memoryFactor scales the memory limits of the tests. According to its documentation, the race detector needs
// five to ten times as much memory.
const memoryFactor = 5
