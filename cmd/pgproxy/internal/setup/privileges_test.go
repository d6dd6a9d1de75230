package setup

import (
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestInitAndJoinWithRedirectedPaths(t *testing.T) {
	setuptest.CheckRedirections(t, func(t *testing.T, h setuptest.Home, after setuptest.After) {
		s := &host.Server{DataDirectory: h.DataDirectory, ConfigFile: h.ConfigFile, BinDirectory: h.Base + "/none", Version: 15, Owner: h.Owner, MemberDir: h.MemberDir}
		hba := filepath.Join(filepath.Dir(s.ConfigFile), "pg_hba.conf")
		after("init", (&access{server: s, file: hba}).checkUnchanged(), permitNewCluster(h.MemberDir, s.Owner))
		after("join", hostfs.IsEmptyDirectory(h.Dir+"/15/data"), s.Owner.Remove(s.DataFile("backup_label")), checkUnusedFiles(s), checkUnusedCopy(t.Context(), s))
	})
}
