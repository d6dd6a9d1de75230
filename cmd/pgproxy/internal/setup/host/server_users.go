package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/host/volumes"
)

// packageUser is the operating system user and the superuser of PostgreSQL's packages, and the user in pgproxy.service.
const packageUser = "postgres"

// lookupUser returns the user with a name or an ID. It asks getent, because the user may come from a directory service.
func lookupUser(ctx context.Context, nameOrID string) (name string, o hostfs.Owner, err error) {
	entry, err := hostfs.Execute(exec.CommandContext(ctx, "getent", "passwd", "--", nameOrID))
	if fields := strings.Split(entry, ":"); err == nil && len(fields) > 3 {
		uid, uidErr := strconv.Atoi(fields[2])
		gid, gidErr := strconv.Atoi(fields[3])
		return fields[0], hostfs.Owner{UID: uid, GID: gid}, errors.Join(uidErr, gidErr)
	}
	return "", hostfs.Owner{}, fmt.Errorf("the user %s does not exist", nameOrID)
}

// ServiceUser returns the name of the user that pgproxy.service runs as.
func ServiceUser(ctx context.Context) string {
	return cmp.Or(unitProperty(ctx, "pgproxy.service", "User"), packageUser)
}

// ServiceOwner returns the user that pgproxy.service runs as.
func ServiceOwner(ctx context.Context) (hostfs.Owner, error) {
	_, o, err := lookupUser(ctx, ServiceUser(ctx))
	return o, err
}

// findUser sets User and Owner. given is the value of --os-user.
func (s *Server) findUser(ctx context.Context, given string) (err error) {
	owner := hostfs.OwnerID(s.DataDirectory)
	user := cmp.Or(given, owner)
	if user == "" && s.Unit != "" {
		user = unitProperty(ctx, s.Unit, "User")
	}
	if user == "" || user == "root" && given == "" {
		user = cmp.Or(hostfs.OwnerID(filepath.Dir(s.DataDirectory)), ServiceUser(ctx))
	}
	switch s.User, s.Owner, err = lookupUser(ctx, user); {
	case err != nil:
		return fmt.Errorf("%w; install PostgreSQL first, or name the user that runs it with --os-user", err)
	case s.Owner.UID == 0:
		return errors.New("PostgreSQL cannot run as root; check --os-user")
	case owner != strconv.Itoa(s.Owner.UID) && hostfs.Exists(filepath.Join(s.DataDirectory, "PG_VERSION")):
		return fmt.Errorf("%s does not belong to the user %s; check its owner and --os-user", s.DataDirectory, s.User)
	case given == "":
		return s.checkOwnChoice()
	}
	return nil
}

// checkOwnChoice returns an error if a third user has chosen the data directory, and with it the user of the server.
func (s *Server) checkOwnChoice() error {
	links := slices.DeleteFunc(slices.Concat(volumes.Way(s.DataDirectory), volumes.Way(s.ConfigFile)), func(path string) bool { return hostfs.Resolved(path) == path })
	for _, path := range append(links, hostfs.Resolved(s.ConfigFile)) {
		if id := hostfs.OwnerOf(path).UID; id != 0 && id != s.Owner.UID {
			return fmt.Errorf("%s belongs to neither root nor %s; if the server runs as %[2]s, add --os-user %[2]s", path, s.User)
		}
	}
	return nil
}

// findSuperuser sets Superuser to the first likely name with which the user can log in as a superuser. Without such a
// name, it chooses the most likely one, and the caller's first query reports the error.
func (s *Server) findSuperuser(ctx context.Context) {
	var catalog []byte
	_ = s.Owner.As(func() (err error) { // Without the file, the other names remain.
		catalog, err = os.ReadFile(filepath.Join(s.DataDirectory, "global", "1260"))
		return err
	})
	names := slices.Compact(append(initialSuperusers(catalog), s.User, packageUser))
	if s.User == packageUser {
		names = slices.Compact(append([]string{packageUser}, names...))
	}
	if len(names) > 1 && s.Running(ctx) {
		for _, s.Superuser = range names {
			if is, _ := s.SQL(ctx, "postgres", "SHOW is_superuser"); is == "on" {
				return
			}
		}
	}
	s.Superuser = names[0]
}

// initialRole matches the start of the row of pg_authid that initdb has created: the OID 10, the padded name, and
// rolsuper.
var initialRole = regexp.MustCompile(`\n\x00{3}([^\x00]{1,63})\x00+\x01`)

// initialSuperusers returns the names that the role from initdb has had, given the file of pg_authid. PostgreSQL tells
// that name only to a client that has logged in.
func initialSuperusers(catalog []byte) (names []string) {
	const length = 4 + 64 + 1
	for _, m := range initialRole.FindAllSubmatch(catalog, -1) {
		if len(m[0]) == length {
			names = append(names, string(m[1]))
		}
	}
	return names
}

// LoginAdvice tells the operator how to admit the connection of Connect.
func (s *Server) LoginAdvice() string {
	lines := fmt.Sprintf("the line \"local all %s peer\" at the top of pg_hba.conf", s.Superuser)
	if s.Superuser != s.User {
		lines = fmt.Sprintf("the line \"local all %s peer map=pgproxy\" at the top of pg_hba.conf, and \"pgproxy %s %[1]s\" in pg_ident.conf", s.Superuser, s.User)
	}
	return fmt.Sprintf("The user %s must be able to log in to the database postgres as the superuser %s, without a password. "+
		"Name another superuser with --superuser, or add %s, and reload PostgreSQL", s.User, s.Superuser, lines)
}
