// Package browser drives a real Chromium in tests. It uses the DevTools protocol over a pair of pipes, so no
// port is opened.
//
// Each Browser has one goroutine, which reads its responses and ends with it.
package browser
