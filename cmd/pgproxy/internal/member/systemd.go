package member

import (
	"context"
	"errors"
	"net"
	"os"
	"time"
)

// notifyTimeout limits the wait for a systemd that does not read its notification socket.
const notifyTimeout = time.Second

// NotifySystemd sends a variable assignment to systemd, as sd_notify(3) does. It does nothing if systemd did
// not start the process.
func NotifySystemd(variable string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetWriteDeadline(time.Now().Add(notifyTimeout)) // fails only if conn is closed
	_, err = conn.Write([]byte(variable))
	return err
}

// notifySystemd calls NotifySystemd and logs its error. It reports whether the attempt has timed out.
func (m *member) notifySystemd(variable string) (timedOut bool) {
	err := NotifySystemd(variable)
	if err != nil && m.notifyFailures.Count("") > 0 {
		m.log.Warn("cannot notify systemd", "error", err)
	}
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// reportReady tells systemd that the member has started. It keeps trying until ctx is canceled, because systemd waits
// for that message without a limit.
func (m *member) reportReady(ctx context.Context) {
	for m.notifySystemd("READY=1") && ctx.Err() == nil {
	}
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
			if timedOut := m.notifySystemd("STATUS=" + now); !timedOut {
				said = now
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-look.C:
		}
	}
}
