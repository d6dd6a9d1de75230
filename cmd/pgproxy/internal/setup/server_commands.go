package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
	"github.com/pgproxy/pgproxy/pcp"
)

// A LocalServer is the server that this host's pgproxy.yaml describes. It implements pgproxy server.
type LocalServer struct {
	*Server
	cfg *configs.Config
}

// FindLocalServer reads pgproxy.yaml. It needs no running member.
func FindLocalServer(ctx context.Context) (l LocalServer, err error) {
	if err := checkHost(); err != nil {
		return l, err
	}
	switch l.cfg, err = readOwnConfig(ConfigFile); {
	case err != nil:
		return l, err
	case l.cfg.Agent == nil:
		return l, errors.New("this host has no server that pgproxy manages")
	}
	l.Server, err = ConfiguredServer(ctx, l.cfg)
	return l, err
}

// These files are in the agent's directory. Only pgproxy restore writes the last two.
const (
	layoutFile     = "server.json"
	positionFile   = "archive_position.json"
	restoreFile    = "restore.json"
	attemptLogFile = "restore.log"
)

func (l LocalServer) agentFile(name string) string {
	return filepath.Join(l.cfg.DataDir, "agent", name)
}

// readRecord decodes a file in the agent's directory, if it exists.
func (l LocalServer) readRecord(name string, into any) error {
	return l.Owner.As(func() error {
		text, err := os.ReadFile(l.agentFile(name))
		if err != nil {
			return ignoreMissing(err)
		}
		if err := json.Unmarshal(text, into); err != nil {
			return fmt.Errorf("read %s: %w", l.agentFile(name), err)
		}
		return nil
	})
}

func (l LocalServer) readUsualStart() error {
	return l.readRecord(layoutFile, &struct {
		Startup *usualStart `json:"startup"`
	}{&l.usual})
}

var errOnDRBD = errors.New("only pgproxy may start and stop a server on a DRBD disk; see drbd.md")

// Stop stops the server.
func (l LocalServer) Stop(ctx context.Context) error {
	if l.cfg.Agent.Storage != nil {
		return errOnDRBD
	}
	return l.Server.Stop(ctx)
}

// Start starts the server. With recovery.signal, it also waits for the recovery.
func (l LocalServer) Start(ctx context.Context, out io.Writer) error {
	if l.cfg.Agent.Storage != nil {
		return errOnDRBD
	}
	if err := cmp.Or(l.checkVersion(), checkNoRestore(ctx), l.readUsualStart()); err != nil {
		return err
	}
	if exists(l.agentFile("marker.json")) {
		return errors.New("the agent has not finished rewinding or rebuilding this server; see pgproxy status")
	}
	if !l.recovers() && !l.Running(ctx) {
		if err := l.checkStillPrimary(ctx, out); err != nil {
			return err
		}
	}
	// The first start renames backup_label, so a value that the operator appends afterward stays in effect.
	restored, standby := exists(l.dataFile("recovery.signal")), exists(l.dataFile("standby.signal"))
	if restored && exists(l.dataFile("backup_label")) {
		err := l.addSharedSettings(out)
		if err == nil && !standby {
			err = l.chooseTimeline(ctx, out)
		}
		if err != nil {
			return err
		}
	}
	logged := l.watchLogs(ctx)
	if err := l.Server.Start(ctx); err != nil {
		return fmt.Errorf("%w%s", err, logged())
	}
	if restored && !standby {
		if err := l.awaitRecovery(ctx, out); err != nil {
			return fmt.Errorf("PostgreSQL is %w%s", err, logged())
		}
	}
	return nil
}

// addSharedSettings gives a restored backup the shared settings, because it may be older than they are. Its recovery
// would pause at a raised limit, and its new timeline might not be archived.
func (l LocalServer) addSharedSettings(out io.Writer) error {
	values, err := sharedValues(l.cfg)
	if err != nil {
		return err
	}
	return l.Owner.editFile(l.dataFile(autoConf), func(old string) string {
		next, added := withShared(old, (&cluster.Shared{Values: values}).Settings())
		for _, name := range added {
			fmt.Fprintf(out, "adding the shared setting %s to %s\n", name, autoConf)
		}
		return next
	})
}

// checkNoRestore returns an error if the local member reports a restore. Procedures by hand run without that member.
func checkNoRestore(ctx context.Context) error {
	local, err := LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	if state, _ := local.Cluster(pcp.MainCluster).Restore(ctx, "show"); state.Node != "" {
		return fmt.Errorf("a restore is under way on %s; only pgproxy restore try may start a server", state.Node)
	}
	return nil
}

// checkStillPrimary returns an error if the local member names another primary. It prints a warning if the member does
// not respond, because procedures start a primary while pgproxy is stopped.
func (l LocalServer) checkStillPrimary(ctx context.Context, out io.Writer) error {
	local, err := LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	nodes, err := local.Nodes(ctx)
	if err != nil {
		fmt.Fprintln(out, "warning: the server starts as a primary, and pgproxy is not responding here to confirm that no other host has taken over")
	}
	for _, n := range nodes {
		if n.Role == "primary" && n.Name != ownBackend(l.cfg).Name {
			return fmt.Errorf("this server would start as a primary, but the primary is %s; let the agent start it, after pgproxy attach if it is detached", n.Name)
		}
	}
	return nil
}

// withShared appends the settings that the text of a postgresql.auto.conf lacks, and returns their names. It keeps the
// backup tool's restore_command.
func withShared(text string, shared map[string]string) (next string, added []string) {
	own := map[string]string{}
	for line := range strings.Lines(text) {
		name, value := pgconf.ParseLine(line)
		own[name] = value
	}
	next = strings.TrimRight(text, "\n") + "\n"
	for _, name := range slices.Sorted(maps.Keys(shared)) {
		if value, set := own[name]; !set || value != shared[name] && name != "restore_command" {
			next, added = next+pgconf.FormatLine(name, shared[name]), append(added, name)
		}
	}
	return next, added
}

// Variables returns the layout as assignments for a shell.
func (s *Server) Variables(ctx context.Context) string {
	hba, err := s.Setting(ctx, "hba_file")
	if err != nil { // There is no data directory.
		hba = cmp.Or(s.fileSetting("hba_file"), filepath.Join(filepath.Dir(s.ConfigFile), "pg_hba.conf"))
	}
	var text strings.Builder
	for _, v := range [][2]string{
		{"BIN", s.BinDirectory},
		{"VERSION", strconv.Itoa(s.Version)},
		{"DATA", s.DataDirectory},
		{"CONF", s.ConfigFile},
		{"HBA", hba},
		{"LOG", s.LogFile},
		{"SOCKET", s.SocketDirectory},
		{"PORT", strconv.Itoa(s.Port)},
		{"UNIT", s.Unit},
		{"START_CONF", s.StartFile},
		{"OS_USER", s.User},
		{"SUPERUSER", s.Superuser},
	} {
		text.WriteString("PG_" + v[0] + "=" + shellquote.Word(v[1]) + "\n")
	}
	return text.String()
}

// Psql returns the command that runs psql for the operator, as Superuser and by default in the database postgres.
func (s *Server) Psql(ctx context.Context, args []string) *exec.Cmd {
	cmd := s.Owner.Command(ctx, filepath.Join(s.BinDirectory, "psql"), args...)
	cmd.Env = append(cmd.Env, "PGHOST="+s.SocketDirectory, "PGPORT="+strconv.Itoa(s.Port), "PGUSER="+s.Superuser, "PGDATABASE=postgres")
	for _, name := range []string{"TERM", "LANG", "LC_ALL", "LC_CTYPE"} {
		cmd.Env = append(cmd.Env, name+"="+os.Getenv(name))
	}
	return cmd
}
