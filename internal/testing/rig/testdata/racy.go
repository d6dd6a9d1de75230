// Command racy has a data race, and then waits to be killed.
package main

import "syscall"

var shared int

func main() {
	done := make(chan bool)
	for range 2 {
		go func() { shared++; done <- true }()
	}
	<-done
	<-done
	println("done")
	for {
		_ = syscall.Pause()
	}
}
