package main

import (
	"io"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
)

// withLogQueue runs a service whose output reaches stderr through a queue. That includes the service's error, because
// a process that blocks while it prints the error would not be restarted.
func withLogQueue(stderr io.Writer, service func(*logqueue.Queue) error) error {
	// The Go runtime would end the process when the reader of stderr has gone. Child processes would inherit signal.Ignore.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	queue := logqueue.Start(stderr)
	defer queue.Close()
	defer log.SetOutput(log.Writer())
	log.SetOutput(queue) // net/http and other libraries log there
	if err := service(queue); err != nil {
		return exitStatus(report(err, queue))
	}
	return nil
}
