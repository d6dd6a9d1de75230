package host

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

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
	"github.com/pgproxy/pgproxy/pcp"
)

// A LocalServer is the server that this host's pgproxy.yaml describes. It implements pgproxy server.
type LocalServer struct {
	*Server
	Config *configs.Config // the content of pgproxy.yaml
}

// FindLocalServer reads pgproxy.yaml. It needs no running member.
func FindLocalServer(ctx context.Context) (l LocalServer, err error) {
	if err := checkHost(); err != nil {
		return l, err
	}
	switch l.Config, err = ReadConfig(ConfigFile); {
	case err != nil:
		return l, err
	case l.Config.Agent == nil:
		return l, errors.New("this host has no server that pgproxy manages")
	}
	l.Server, err = ConfiguredServer(ctx, l.Config)
	return l, err
}

// The agent writes these files in its directory.
const (
	LayoutFile   = "server.json"
	PositionFile = "archive_position.json"
)

// ArchivePosition is the agent's record in PositionFile.
type ArchivePosition struct {
	SystemID uint64 `json:"system_id"`
	cluster.Archived
}

// AgentFile returns the path of a file in the agent's directory.
func (l LocalServer) AgentFile(name string) string {
	return filepath.Join(l.Config.DataDir, "agent", name)
}

// ReadRecord decodes a file in the agent's directory, if it exists.
func (l LocalServer) ReadRecord(name string, into any) error {
	return l.Owner.As(func() error {
		text, err := os.ReadFile(l.AgentFile(name))
		if err != nil {
			return hostfs.IgnoreMissing(err)
		}
		if err := json.Unmarshal(text, into); err != nil {
			return fmt.Errorf("read %s: %w", l.AgentFile(name), err)
		}
		return nil
	})
}

// ReadUsualStart reads the environment and the options with which the agent starts the server. Launch then uses them too.
func (l LocalServer) ReadUsualStart() error {
	return l.ReadRecord(LayoutFile, &struct {
		Startup *usualStart `json:"startup"`
	}{&l.usual})
}

var errOnDRBD = errors.New("only pgproxy may start and stop a server on a DRBD disk; see drbd.md")

// Stop stops the server.
func (l LocalServer) Stop(ctx context.Context) error {
	if l.Config.Agent.Storage != nil {
		return errOnDRBD
	}
	return l.Server.Stop(ctx)
}

// Start starts the server. With recovery.signal, it also waits for the recovery.
func (l LocalServer) Start(ctx context.Context, out io.Writer) error {
	if l.Config.Agent.Storage != nil {
		return errOnDRBD
	}
	if err := cmp.Or(l.CheckVersion(), checkNoRestore(ctx), l.ReadUsualStart()); err != nil {
		return err
	}
	if hostfs.Exists(l.AgentFile("marker.json")) {
		return errors.New("the agent has not finished rewinding or rebuilding this server; see pgproxy status")
	}
	if !l.Recovers() && !l.Running(ctx) {
		if err := l.checkStillPrimary(ctx, out); err != nil {
			return err
		}
	}
	// The first start renames backup_label, so a value that the operator appends afterward stays in effect.
	restored, standby := hostfs.Exists(l.DataFile("recovery.signal")), hostfs.Exists(l.DataFile("standby.signal"))
	if restored && hostfs.Exists(l.DataFile("backup_label")) {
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
	values, err := SharedValues(l.Config)
	if err != nil {
		return err
	}
	return l.Owner.EditFile(l.DataFile(AutoConf), func(old string) string {
		next, added := withShared(old, (&cluster.Shared{Values: values}).Settings())
		for _, name := range added {
			fmt.Fprintf(out, "adding the shared setting %s to %s\n", name, AutoConf)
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
		if n.Role == "primary" && n.Name != OwnBackend(l.Config).Name {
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
		hba = cmp.Or(s.FileSetting("hba_file"), filepath.Join(filepath.Dir(s.ConfigFile), "pg_hba.conf"))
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
