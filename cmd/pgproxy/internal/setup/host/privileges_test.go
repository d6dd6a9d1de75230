package host

import (
	"io"
	"os"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
)

func TestServerWithRedirectedPaths(t *testing.T) {
	setuptest.CheckRedirections(t, func(t *testing.T, h setuptest.Home, after setuptest.After) {
		ctx := t.Context()
		cfg, err := ReadConfig(h.MemberFile)
		setuptest.Must(t, err)
		s := LocalServer{Config: cfg, Server: &Server{
			DataDirectory: h.DataDirectory, ConfigFile: h.ConfigFile, StartFile: h.Dir + "/conf/start.conf",
			BinDirectory: h.Base + "/none", Version: 15, Owner: h.Owner, MemberDir: h.MemberDir,
		}}
		unknownUser := &Server{DataDirectory: h.DataDirectory}
		after("finding the server", SettingIn(h.Dir+"/conf/postgresql.conf", "port"), programsFor(h.Base, h.Dir+"/15/data"), unknownUser.lockFile())
		s.findSocket(ctx)
		s.findSuperuser(ctx)
		after("describing the server", s.Running(ctx), s.Variables(ctx), s.StartsAutomatically(), s.FindVolumes(), s.CheckVolumes())
		_, err = FailoverInEffect(h.MemberFile)
		after("reading the configuration", err)
		after("server start", s.CheckVersion(), s.ReadUsualStart(), s.TimelineNumber("current"), s.watchLogs(ctx)(), s.chooseTimeline(ctx, io.Discard))
		after("handing over", s.setManualStart(), ForgetShared(h.MemberDir))
		after("editing", s.Owner.Remove(h.MemberDir+"/shared.yaml"), s.addSharedSettings(io.Discard))
	})
}

// TestFilesOfOtherUsers has directories of root and of a third user among those of the server's user.
func TestFilesOfOtherUsers(t *testing.T) {
	h, third := setuptest.NewHome(t), hostfs.Owner{UID: 65533, GID: 65533}
	s := &Server{DataDirectory: h.Base + "/third/data", ConfigFile: h.ConfigFile, Owner: h.Owner}
	setuptest.Must(t, hostfs.MakeOwnedDirectory(h.Base+"/third", third, 0o755), hostfs.MakeOwnedDirectory(s.DataDirectory, s.Owner, 0o700), os.Mkdir(s.DataFile("lost+found"), 0o700))
	setuptest.WantError(t, "preparing a new file system", s.SetAside(t.Context(), ".aside"), "")
	setuptest.WantError(t, "the user's own choice", s.checkOwnChoice(), "")
	s.Owner = third
	setuptest.WantError(t, "another user's choice", s.checkOwnChoice(), "--os-user")
}
