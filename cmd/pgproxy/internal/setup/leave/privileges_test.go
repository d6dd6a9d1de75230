package leave

import (
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestLeaveWithRedirectedPaths(t *testing.T) {
	setuptest.CheckRedirections(t, func(t *testing.T, h setuptest.Home, after setuptest.After) {
		s := &host.Server{DataDirectory: h.DataDirectory, ConfigFile: h.ConfigFile, BinDirectory: h.Base + "/none", Version: 15, Owner: h.Owner, MemberDir: h.MemberDir}
		after("leave", (&leaving{server: s}).stopServer().Do(t.Context()), s.SetAside(t.Context(), afterLeave))
	})
}

func TestDataDirectoryOfRoot(t *testing.T) {
	h := setuptest.NewHome(t)
	setuptest.Must(t, setuptest.WriteTree(h.MemberDir, map[string]string{"saved/PG_VERSION": "15"}))
	if !host.HoldsDataDirectory(h.MemberDir) {
		t.Error("HoldsDataDirectory = false with a copy that only root can enter, want true")
	}
}
