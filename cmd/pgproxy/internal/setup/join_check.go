package setup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// checkPlace returns an error if the cluster has no place for the host. major is 0 for a witness.
func checkPlace(p *invite.Preview, name string, address netip.Addr, major int) error {
	isOurs := func(hostPort string) bool { return hostOf(hostPort) == address.String() }
	if address.IsLoopback() || slices.ContainsFunc(p.VIPs, func(v string) bool { return strings.HasPrefix(v, address.String()+"/") }) {
		return fmt.Errorf("the other hosts cannot use %s to reach this host; choose an address with --address", address)
	}
	for _, m := range p.Members {
		switch {
		case m.Name != name && isOurs(m.Address):
			return fmt.Errorf("%s is the address of the member %s; to replace that host, add --name %[2]s", address, m.Name)
		}
	}
	for _, b := range p.Backends {
		switch {
		case b.Agent == name && b.Name == p.Primary:
			return fmt.Errorf("%s still has the primary; wait for the failover, or choose another name with --name", name)
		case b.Agent == name && (major == 0 || b.Name != name):
			return fmt.Errorf("this host cannot take over the server %s; run pgproxy watchdog remove %s on a member first", b.Name, name)
		case major == 0:
		case b.Storage != "":
			return errors.New("the cluster uses a DRBD disk; add a host with a server by hand, as drbd.md describes")
		case b.Agent != name && b.Name == name:
			return fmt.Errorf("the cluster already has a server named %s; choose another name with --name", name)
		case b.Agent != name && isOurs(b.Address):
			return fmt.Errorf("%s is the address of the server %s; remove that server from backends first", address, b.Name)
		}
	}
	switch {
	case major == 0:
		return nil
	case p.FailoverMode != "managed" || p.Major == 0:
		return errors.New("pgproxy does not manage the servers of this cluster, so it cannot create a standby; only a witness can join")
	case p.Needs.ReplicationUser == "":
		return fmt.Errorf("%s has no server; join through a host that has one", p.Member)
	case p.Major != major:
		return fmt.Errorf("the primary runs PostgreSQL %d, but this host has PostgreSQL %d; install version %[1]d", p.Major, major)
	}
	return nil
}

// checkLogins checks that the servers admit this host. It returns a note for each standby that is unreachable.
func (j *joining) checkLogins(ctx context.Context, p *invite.Preview) (notes []string, err error) {
	logins := []readiness.Login{{User: p.Needs.MonitorUser, Database: p.Needs.MonitorDatabase}}
	if j.server != nil {
		logins = append(logins, readiness.ReplicationLogins(p.Needs.ReplicationUser)...)
	}
	for _, b := range p.Backends {
		if b.Agent == j.host.name {
			continue
		}
		var err error
		from := j.host.address
		for _, l := range logins {
			address := b.Address
			if l.User == p.Needs.ReplicationUser && b.ReplicationAddress != "" && j.host.replication.IsValid() {
				address, from = b.ReplicationAddress, j.host.replication
			}
			if err = dialog.During(ctx, "the server "+b.Name+" at "+address+" does not respond", func() error { return host.Login{Login: l}.Probe(ctx, address) }); err != nil {
				break
			}
		}
		switch {
		case errors.Is(err, host.ErrNotAdmitted):
			lines := ""
			for _, l := range logins {
				lines += "\n  " + l.Line(from)
			}
			advice := "Add these lines, and one for your applications, on every server"
			if p.HBABlock {
				advice = `Add these lines after "# BEGIN pgproxy" on every server`
			}
			return nil, fmt.Errorf("server %s: %w\n%s, and reload PostgreSQL:%s", b.Name, err, advice, lines)
		case err != nil && b.Name == p.Primary:
			return nil, fmt.Errorf("this host cannot reach the primary %s: %w", b.Name, err)
		case err != nil:
			notes = append(notes, "This host cannot reach the server "+b.Name+" now.")
		}
	}
	return notes, nil
}

// checkRoom checks that this host can hold a copy of the primary. A copy is normally made next to each directory, and
// then renamed. inPlace is true if that is impossible for one of them.
func checkRoom(ctx context.Context, s *host.Server, needs invite.Needs) (inPlace bool, err error) {
	data, sizes := hostfs.Resolved(s.DataDirectory), map[string]uint64{}
	add := func(dir string, size uint64) {
		if hostfs.IsMountPoint(dir) || !s.Owner.CanWrite(ctx, filepath.Dir(dir)) {
			inPlace = true
		}
		for !hostfs.Exists(dir) {
			dir = filepath.Dir(dir)
		}
		sizes[dir] += size
	}
	if add(data, needs.Bytes); hostfs.IsMountPoint(data) && !hostfs.IsEmptyDirectory(s.DataDirectory) {
		return false, fmt.Errorf("%s is a mount point, so its unused cluster cannot be renamed; stop the server, and empty the directory yourself", data)
	}
	for dir, size := range needs.Tablespaces {
		empty := hostfs.IsEmptyDirectory(dir)
		if dir = hostfs.Resolved(dir); !empty || !s.Owner.CanWrite(ctx, dir) && (hostfs.Exists(dir) || !s.Owner.CanWrite(ctx, filepath.Dir(dir))) {
			return false, fmt.Errorf("the primary has a tablespace in %s; on this host, that must be an empty directory that belongs to the user %s", dir, s.User)
		}
		add(dir, size)
	}
	return inPlace, checkSpace(sizes)
}

// checkSpace returns an error if the file systems of the directories lack room for the given numbers of bytes.
func checkSpace(sizes map[string]uint64) error {
	needed := map[syscall.Fsid]uint64{}
	for dir, size := range sizes {
		var disk syscall.Statfs_t
		if err := syscall.Statfs(dir, &disk); err != nil {
			return fmt.Errorf("read the free space of %s: %w", dir, err)
		}
		needed[disk.Fsid] += size
		if free := disk.Bavail * uint64(disk.Bsize); free < needed[disk.Fsid] {
			return fmt.Errorf("the copy of the primary needs %d MB in %s, but only %d MB are free", needed[disk.Fsid]>>20+1, dir, free>>20)
		}
	}
	return nil
}

// checkLocales returns an error if the C library lacks one of the locales. PostgreSQL would not start, or would
// refuse connections to a database.
func checkLocales(ctx context.Context, locales ...string) error {
	for _, name := range locales {
		cmd := exec.CommandContext(ctx, "locale", "charmap")
		cmd.Env = []string{"LC_ALL=" + name}
		if out, _ := cmd.CombinedOutput(); strings.Contains(string(out), "Cannot set LC_") {
			return fmt.Errorf("the primary uses the locale %s, which this host lacks; install it, for example with dpkg-reconfigure locales or from a glibc-langpack package", strconv.Quote(name))
		}
	}
	return nil
}

// libraryDirectory returns the directory of PostgreSQL's libraries, or "" if that is in an unknown place.
func libraryDirectory(s *host.Server) string {
	found := hostfs.Glob(filepath.Dir(s.BinDirectory), "lib*/plpgsql.so")
	if found = append(found, hostfs.Glob(filepath.Dir(s.BinDirectory), "lib*/*/plpgsql.so")...); len(found) == 0 {
		return ""
	}
	return filepath.Dir(found[0])
}

// checkLibraries returns an error if this host lacks a library that the primary preloads.
func checkLibraries(s *host.Server, libraries []string) error {
	dir := libraryDirectory(s)
	for _, name := range libraries {
		if _, missing := pgconf.FindLibrary(dir, name); missing {
			return fmt.Errorf("the primary has %s in shared_preload_libraries, but this host lacks that library; install it", name)
		}
	}
	return nil
}

// checkSharedNeeds returns an error if the server's user cannot use a program or a library that a shared setting names.
func checkSharedNeeds(ctx context.Context, s *host.Server, needs []pgconf.Need) error {
	var missing []string
	for _, n := range needs {
		if n.Missing(libraryDirectory(s)) {
			missing = append(missing, n.String())
		} else if !n.Library && s.Owner.Command(ctx, "test", "-x", pgconf.FindProgram(n.Name)).Run() != nil {
			missing = append(missing, n.String()+", which the user "+s.User+" may not run")
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("the shared settings need what this host lacks: %s; install that, or change the settings with pgproxy config set", strings.Join(missing, "; "))
	}
	return nil
}
