package member

import (
	"context"
	"net"
	"os"
	"time"
)

// NotifySystemd sends a variable assignment to systemd, as sd_notify(3) does. It does nothing if systemd did
// not start the process.
func NotifySystemd(variable string) {
	conn, err := net.Dial("unixgram", os.Getenv("NOTIFY_SOCKET"))
	if err != nil { // there is no notification socket outside of systemd
		return
	}
	defer conn.Close()
	_, _ = conn.Write([]byte(variable))
}

// updateSystemdStatus keeps a summary of the cluster in the output of `systemctl status` until ctx is
// canceled. It uses only public data, because every user on the host can read it.
func (m *member) updateSystemdStatus(ctx context.Context) error {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return nil
	}
	look := time.NewTicker(time.Second)
	defer look.Stop()
	for said := ""; ; {
		if now := m.summary(); now != said {
			said = now
			NotifySystemd("STATUS=" + now)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-look.C:
		}
	}
}
