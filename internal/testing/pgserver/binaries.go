package pgserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// minVersion is the oldest major version that FindBinaries selects automatically.
const minVersion = 15

// Variable is the environment variable that selects a PostgreSQL bin directory (version 13 or later) instead
// of the newest installation.
const Variable = "PGPROXY_POSTGRES"

// programs lists the files that a bin directory must contain. This rules out directories that have only
// client programs.
var programs = []string{"postgres", "initdb", "pg_basebackup"}

// Binaries describes a PostgreSQL installation and the operating system user that runs it.
type Binaries struct {
	Dir   string // directory of postgres, initdb and pg_basebackup
	Major int

	cred *syscall.Credential // user that runs the servers; nil for the current user
}

// FindBinaries returns the installation that Variable selects, or else the newest one of version 15 or later
// in the Debian and Red Hat locations and in PATH. It caches the result, because running postgres --version
// takes a fifth as long as starting a server.
func FindBinaries() (Binaries, error) { return findOnce() }

// BinariesIn returns the installation in a bin directory.
func BinariesIn(dir string) (Binaries, error) {
	major, ok := installedVersion(dir)
	if !ok {
		return Binaries{}, fmt.Errorf("find PostgreSQL: %s does not have %s", dir, strings.Join(programs, ", "))
	}
	cred, err := serverCredential()
	return Binaries{Dir: dir, Major: major, cred: cred}, err
}

var findOnce = sync.OnceValues(findBinaries)

func findBinaries() (Binaries, error) {
	if dir := os.Getenv(Variable); dir != "" {
		b, err := BinariesIn(dir)
		if err != nil {
			err = fmt.Errorf("%s: %w", Variable, err)
		}
		return b, err
	}
	var dirs []string
	for _, pattern := range []string{"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin"} {
		found, err := filepath.Glob(pattern)
		if err != nil {
			return Binaries{}, fmt.Errorf("find PostgreSQL: %w", err)
		}
		dirs = append(dirs, found...)
	}
	dirs = append(dirs, filepath.SplitList(os.Getenv("PATH"))...)

	var best Binaries
	for _, dir := range dirs {
		major, ok := installedVersion(dir)
		if ok && major >= minVersion && major > best.Major {
			best = Binaries{Dir: dir, Major: major}
		}
	}
	if best.Dir == "" {
		return Binaries{}, fmt.Errorf("find PostgreSQL: no directory with %s of version %d or later in /usr/lib/postgresql/*/bin, /usr/pgsql-*/bin or PATH (Debian: apt-get install postgresql)",
			strings.Join(programs, ", "), minVersion)
	}
	cred, err := serverCredential()
	if err != nil {
		return Binaries{}, err
	}
	best.cred = cred
	return best, nil
}

// installedVersion returns the major version of the installation in dir. ok is false if dir has no complete
// installation.
func installedVersion(dir string) (major int, ok bool) {
	for _, p := range programs {
		if _, err := os.Stat(filepath.Join(dir, p)); err != nil {
			return 0, false
		}
	}
	out, err := exec.Command(filepath.Join(dir, "postgres"), "--version").Output()
	if err != nil {
		return 0, false
	}
	// The output looks like "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)".
	words := strings.Fields(string(out))
	if len(words) < 3 {
		return 0, false
	}
	digits := words[2] // such as "15.18", "19devel" or "18beta1"
	if i := strings.IndexFunc(digits, func(r rune) bool { return r < '0' || r > '9' }); i >= 0 {
		digits = digits[:i]
	}
	major, err = strconv.Atoi(digits)
	return major, err == nil
}

// serverCredential returns the credentials of the user postgres if this process runs as root, because
// postgres and initdb refuse to run as root. Otherwise it returns nil.
func serverCredential() (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil //nolint:nilnil // no credential is a valid answer: run as ourselves
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, fmt.Errorf("find the user that runs PostgreSQL: %w", err)
	}
	uid, err := strconv.ParseUint(u.Uid, 10, 32)
	if err != nil {
		return nil, fmt.Errorf("read uid of %s: %w", u.Username, err)
	}
	gid, err := strconv.ParseUint(u.Gid, 10, 32)
	if err != nil {
		return nil, fmt.Errorf("read gid of %s: %w", u.Username, err)
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

// Command returns a command that runs a program of the installation as the PostgreSQL user. It sets the C
// locale and UTC, so that messages are the same on every machine. It sets no Pdeathsig, because the thread that
// starts the command may end at any time.
func (b Binaries) Command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(b.Dir, program), args...)
	cmd.Env = []string{"PATH=" + b.Dir + ":/usr/bin:/bin", "LC_ALL=C", "TZ=UTC"}
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: b.cred}
	return cmd
}

// run runs a program and waits for it. If the program fails, the error includes its output.
func (b Binaries) run(ctx context.Context, stdin, program string, args ...string) error {
	cmd := b.Command(ctx, program, args...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("run %s: %w: %s", program, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// Credential returns the user that runs the servers, or nil if that is the current user.
func (b Binaries) Credential() *syscall.Credential { return b.cred }

// Own makes the PostgreSQL user the owner of path.
func (b Binaries) Own(path string) error {
	if b.cred == nil {
		return nil
	}
	if err := os.Lchown(path, int(b.cred.Uid), int(b.cred.Gid)); err != nil {
		return fmt.Errorf("give %s to the servers' user: %w", path, err)
	}
	return nil
}

// Mkdir creates a directory that the PostgreSQL user owns.
func (b Binaries) Mkdir(path string) error {
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("make directory: %w", err)
	}
	return b.Own(path)
}

// WriteFile writes a file with mode 0600 that the PostgreSQL user owns.
func (b Binaries) WriteFile(path, content string) error {
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		return fmt.Errorf("write file: %w", err)
	}
	return b.Own(path)
}
