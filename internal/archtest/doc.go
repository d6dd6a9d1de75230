// Package archtest tests the structure of the module: which packages may import which, and which files must
// be free of I/O, clocks and goroutines. It contains only tests. The rules and their reasons are in the
// tables of imports_test.go, and ARCHITECTURE.md illustrates them.
package archtest
