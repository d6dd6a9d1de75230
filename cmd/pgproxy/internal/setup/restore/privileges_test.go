package restore

import (
	"io"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/configs"
)

func TestRestoreWithRedirectedPaths(t *testing.T) {
	setuptest.CheckRedirections(t, func(t *testing.T, h setuptest.Home, after setuptest.After) {
		ctx := t.Context()
		s := &host.Server{DataDirectory: h.DataDirectory, ConfigFile: h.ConfigFile, BinDirectory: h.Base + "/none", Version: 15, Owner: h.Owner, MemberDir: h.MemberDir}
		r := &Command{server: host.LocalServer{Server: s, Config: &configs.Config{DataDir: h.MemberDir}}, Dialog: dialog.Dialog{Stdout: io.Discard}}
		places, err := findPlaces(ctx, r.server)
		after("restore begin", err, r.save(), r.writeDataFile(triedFile, ""))
		r.record.Places, r.quietPeriod = append([]place{{Dir: hostfs.Resolved(s.DataDirectory)}}, places...), 1
		after("restore try", unarchived(s), r.checkNoWriter(ctx), r.checkFinished(ctx))
		for _, p := range places {
			after("moving "+p.Dir, p.create(ctx, s.Owner), r.oldEntries(p), removeAsides(ctx, s.Owner, []place{p}))
		}
	})
}
