package check

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/host/osuser"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

const restartPgproxy = "sudo systemctl restart pgproxy"

// checkGroups finds the changes to the groups of the server's user since pgproxy has started. pgproxy lacks the
// privilege to apply them, so it checks and starts the server with its old groups. Its unit may have added others.
func (c *pass) checkGroups(ctx context.Context) {
	atStart := c.k.groups.Load()
	if atStart == nil {
		return
	}
	now := osuser.Groups(ctx, c.deps.Server.Owner().Uid)
	if len(now) == 0 || len(*atStart) == 0 {
		return
	}
	own, _ := os.Getgroups() // It fails only for invalid arguments.
	for _, id := range slices.Concat(*atStart, now) {
		had, has, inUse := slices.Contains(*atStart, id), slices.Contains(now, id), slices.Contains(own, int(id))
		if had == has || inUse == has {
			continue
		}
		group := strconv.Itoa(int(id))
		if g, err := user.LookupGroupId(group); err == nil {
			group = g.Name
		}
		d := cluster.Defect{Advice: readiness.Run(c.server.Name, restartPgproxy)}
		if has {
			c.gainedGroup = true
			d.Text = fmt.Sprintf("%s has joined the group %s, for which pgproxy needs a restart", c.ownerName(), group)
		} else if need := c.needsGroup(id, group); need == "" {
			d.Text = fmt.Sprintf("%s has left the group %s, which pgproxy keeps until its restart", c.ownerName(), group)
		} else {
			d.Blocks, d.Advice = cluster.CanStart, readiness.Run(c.server.Name, "sudo usermod -aG "+readiness.Word(group)+" "+c.ownerName())
			d.Text = fmt.Sprintf("%s has left the group %s, which the server needs for %s after a reboot", c.ownerName(), group, need)
		}
		c.add(partServer, d)
	}
}

// needsGroup returns a path or setting that the server can use only through a group, or "".
func (c *pass) needsGroup(id uint32, name string) string {
	s := c.deps.Server
	settings, _ := s.FileSettings() // readValues reports an error.
	if settings["unix_socket_group"] == name {
		return "unix_socket_group"
	}
	paths := slices.Sorted(maps.Values(pgconf.TLSFiles(settings, s.DataDir())))
	for _, path := range append(paths, s.DataDir(), s.Layout().ConfigFile, s.Layout().HBAFile) {
		const othersRead, othersSearch = 0o004, 0o001
		for path, needed := disk.Resolve(path), uint32(othersRead); len(path) > 1; path, needed = filepath.Dir(path), othersSearch {
			var info unix.Stat_t
			if unix.Stat(path, &info) == nil && info.Gid == id && info.Uid != s.Owner().Uid && info.Mode&needed == 0 {
				return path
			}
		}
	}
	return ""
}
