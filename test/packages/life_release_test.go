package packages

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// A debianRelease is the operating system of all hosts of a life.
type debianRelease struct {
	root     string // from scripts/clean-debian.sh
	packaged int    // major version of its PostgreSQL
}

func (d draw) release() debianRelease {
	switch {
	case d.has("debian-11"):
		return debianRelease{debian + "-11", 13}
	case d.has("debian-13"):
		return debianRelease{debian + "-13", 17}
	}
	return debianRelease{debian, 15}
}

// updatesPackages reports whether the life has a minor update while it still runs the packaged version.
func (d draw) updatesPackages() bool {
	return d.has("minor-upgrade") && slices.Index(d, "minor-upgrade") < slices.Index(d, "major-upgrade")
}

// forRelease adapts the names of Debian 12's packages in commands to the drawn release.
func (l *life) forRelease(commands string) string {
	return strings.ReplaceAll(commands, "postgresql-15", fmt.Sprint("postgresql-", l.release().packaged))
}

// publishUpdate puts the repository of scripts/minor-update.sh at /nfs/update. It returns false if there is no newer
// build of the running version.
func (l *life) publishUpdate() bool {
	if l.version != l.release().packaged {
		return false
	}
	dir := fmt.Sprint(programs, "/updates/", l.version)
	index, err := os.ReadFile(dir + "/Packages")
	if err != nil {
		l.t.Fatalf("no minor update (make lives-deps downloads it): %v", err)
	}
	if len(index) == 0 {
		return false
	}
	if err := os.CopyFS(l.disks.outside(l.disks.dir+"/nfs/update"), os.DirFS(dir)); err != nil {
		l.t.Fatal(err)
	}
	return true
}

// updateCommands returns the commands that install a minor update on a host. withApt is the manual's way for Debian's packages.
func (l *life) updateCommands(withApt string) string {
	offer := "echo 'deb [trusted=yes] file:/nfs/update ./' >/etc/apt/sources.list"
	if l.publishUpdate() {
		l.want.build = strings.TrimSpace(l.sh(l.primary, "dpkg-deb --field /nfs/update/postgresql-$V.deb Version"))
		l.t.Logf("updating %s to %s", strings.TrimSpace(l.sh(l.primary, "$BIN/postgres -V")), l.want.build)
	} else {
		offer = offerUpdate
		l.t.Logf("no real minor update: there is only one build of PostgreSQL %d, so the hosts install it again", l.version)
	}
	if l.has("debian") && l.version == l.release().packaged {
		return l.forRelease(offer + "\n" + withApt)
	}
	return "update_programs"
}

// checkBuild returns an error unless a server runs the build of the last real minor update.
func (l *life) checkBuild(name string) error {
	got, err := l.ask(l.auditor(name), "SHOW server_version")
	if err == nil && !strings.Contains(got, l.want.build) {
		err = fmt.Errorf("the server has the version %q, want %s", got, l.want.build)
	}
	return err
}
