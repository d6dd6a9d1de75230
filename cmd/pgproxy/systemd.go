package main

import (
	"context"
	"net"
	"os"
	"time"
)

// notifySystemd sends a variable of sd_notify(3), where systemd has started this process.
func notifySystemd(variable string) {
	conn, err := net.Dial("unixgram", os.Getenv("NOTIFY_SOCKET"))
	if err != nil { // there is none
		return
	}
	defer conn.Close()
	_, _ = conn.Write([]byte(variable))
}

// tellSystemd has `systemctl status` say how the cluster is, until ctx ends. Every user of the host can read that.
func (m *member) tellSystemd(ctx context.Context) error {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return nil
	}
	look := time.NewTicker(time.Second)
	defer look.Stop()
	for said := ""; ; {
		if now := m.public.Summary(time.Now()); now != said {
			said = now
			notifySystemd("STATUS=" + now)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-look.C:
		}
	}
}
