// Package ledger is the test client that checks pgproxy's main promise: an acknowledged row is not lost.
//
// A [Writer] inserts numbered rows and records the outcome of each attempt. [Judge] compares that record with
// the rows that exist afterwards. Each suite decides which losses its faults permit.
//
// A Writer has one goroutine, which its caller starts with Run or Start. [StartForTest] is the short form for a
// test with one writer.
package ledger
