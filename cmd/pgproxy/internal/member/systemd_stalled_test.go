package member

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
)

func TestStalledSystemdDoesNotBlock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	for err == nil { // the socket holds net.unix.max_dgram_qlen messages
		err = NotifySystemd("STATUS=unread")
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("NotifySystemd() = %v, want a timeout", err)
	}
}
