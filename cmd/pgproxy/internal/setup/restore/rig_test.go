package restore

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
)

// A backupTool has the shell commands of one tool. In all of them, @ stands for the directory of the test.
type backupTool struct {
	prepare, archive, backup string
	// restore gets the kind of the target or "", its value, and the options that pgproxy restore begin has printed.
	restore string
}

var backupTools = map[string]backupTool{
	"pg_basebackup": {
		archive: "cp %p @/archive/%f",
		backup:  "pg_basebackup -c fast --no-sync -X none -D @/base",
		restore: `cp -aT @/base @/data; echo "restore_command = 'cp @/archive/%f %p'" >>@/data/postgresql.auto.conf
			[ -z "$1" ] || echo "recovery_target_$1 = '$2'" >>@/data/postgresql.auto.conf`,
	},
	"pgbackrest": {
		prepare: `printf '%s\n' [global] repo1-path=@/archive lock-path=@ spool-path=@ log-level-file=off start-fast=y compress-type=none \
			[main] pg1-path=@/data pg1-socket-path=@ >@/tool.conf; pgbackrest --config=@/tool.conf --stanza=main stanza-create`,
		archive: "pgbackrest --config=@/tool.conf --stanza=main archive-push %p",
		backup:  "pgbackrest --config=@/tool.conf --stanza=main backup",
		restore: `pgbackrest --config=@/tool.conf --stanza=main --set=$(readlink @/archive/backup/main/latest) ${1:+--type=$1 "--target=$2"} restore`,
	},
	"barman": {
		prepare: `mkdir -p @/archive/main/incoming; printf '%s\n' [barman] barman_user=$(id -un) barman_home=@/archive log_file=@/tool.log [main] \
			'conninfo=host=@ user=postgres dbname=postgres' backup_method=postgres immediate_checkpoint=true archiver=on >@/tool.conf`,
		archive: "cp %p @/archive/next && mv @/archive/next @/archive/main/incoming/%f",
		backup:  "barman -c @/tool.conf switch-wal --force --archive main; barman -c @/tool.conf backup --wait main",
		restore: `barman -c @/tool.conf archive-wal main; barman -c @/tool.conf recover ${1:+--target-$1 "$2"} $3 main latest @/data`,
	},
}

// A restoreRig is a real server with a backup tool, and stands in for the member of its host.
type restoreRig struct {
	host.LocalServer
	t     *testing.T
	dir   string
	tool  backupTool
	state pcp.RestoreState
	stall time.Duration // see Restore.stallWait
}

func usualBinaries(t *testing.T) pgserver.Binaries {
	bin, err := pgserver.FindBinaries()
	setuptest.Must(t, err)
	return bin
}

// newRestoreRig starts a server that archives its WAL, with the empty table t.
func newRestoreRig(t *testing.T, bin pgserver.Binaries, tool string) *restoreRig {
	dir := setuptest.PublicTempDir(t)
	g := &restoreRig{t: t, dir: dir, tool: backupTools[tool], state: pcp.RestoreState{Primary: "h1", Up: true, Timeline: 1, Taken: 1}}
	g.Config = &configs.Config{Name: "h1", DataDir: dir, Agent: new(agent.Config)}
	g.Config.Backends = []proxy.BackendConfig{{Name: "h1", Agent: "h1"}}
	g.Server = &host.Server{
		BinDirectory: bin.Dir, Version: bin.Major, DataDirectory: dir + "/data", ConfigFile: dir + "/data/postgresql.conf", LogFile: dir + "/log",
		SocketDirectory: dir, Port: 5432, Owner: hostfs.Owner{UID: int(bin.Credential().Uid), GID: int(bin.Credential().Gid)}, User: "postgres", Superuser: "postgres", MemberDir: dir,
	}
	setuptest.Must(t, bin.Own(dir), bin.MakeData(t.Context(), g.DataDirectory, false, "--wal-segsize=1"))
	setuptest.Must(t, bin.WriteFile(g.DataFile("pg_hba.conf"), "local all all trust\nlocal replication all trust\n"), bin.WriteFile(g.ConfigFile, pgserver.Conf(map[string]string{
		"listen_addresses": "", "unix_socket_directories": dir, "fsync": "off", "shared_buffers": "8MB", "autovacuum": "off", "wal_level": "logical",
		"archive_mode": "on", "archive_command": strings.ReplaceAll(g.tool.archive, "@", dir), "wal_retrieve_retry_interval": "20ms",
	})))
	t.Cleanup(func() {
		g.crash()
		if t.Failed() {
			t.Logf("server log:\n%s\nlog of the attempt:\n%s", hostfs.ReadText(g.LogFile), hostfs.ReadText(g.AgentFile(attemptLogFile)))
		}
	})
	g.start()
	g.sh("mkdir -p @/archive @/agent/configuration; cp @/data/*.conf @/agent/configuration\n" + g.tool.prepare)
	g.sql("CREATE TABLE public.t (n int)")
	_, err := fmt.Sscan(g.ControlField(t.Context(), host.ControlSystem), &g.state.SystemID)
	setuptest.Must(t, err)
	return g
}

func (g *restoreRig) shell(script string, args ...string) *exec.Cmd {
	cmd := g.Owner.Command(g.t.Context(), "bash", append([]string{"-ec", strings.ReplaceAll(script, "@", g.dir), "bash"}, args...)...)
	cmd.Env = append(cmd.Env, "PATH="+g.BinDirectory+":"+os.Getenv("PATH"), "PGHOST="+g.dir, "PGUSER=postgres")
	cmd.SysProcAttr.Pdeathsig = 0 // See hostfs.Execute.
	return cmd
}

// sh runs a script as the server's user.
func (g *restoreRig) sh(script string, args ...string) {
	g.t.Helper()
	if out, err := g.shell(script, args...).CombinedOutput(); err != nil {
		g.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// background starts a script with an input that never ends, and returns a function that kills it.
func (g *restoreRig) background(script string) (p *os.Process, kill func()) {
	cmd := g.shell(script)
	_, err := cmd.StdinPipe()
	setuptest.Must(g.t, err, cmd.Start())
	kill = func() { _, _ = cmd.Process.Kill(), cmd.Wait() }
	g.t.Cleanup(kill)
	return cmd.Process, kill
}

func (g *restoreRig) sql(script string) string {
	g.t.Helper()
	out, err := g.SQL(g.t.Context(), "postgres", script)
	setuptest.Must(g.t, err)
	return out
}

func (g *restoreRig) start() { setuptest.Must(g.t, g.Server.Start(g.t.Context())) }
func (g *restoreRig) stop()  { setuptest.Must(g.t, g.StopCompletely(g.t.Context())) }

func (g *restoreRig) crash() {
	_, _ = g.Program(context.Background(), "pg_ctl", "stop", "-m", "immediate", "-D", g.DataDirectory) // It may be stopped.
}

// launching reports whether a server has been launched, but has not written postmaster.pid yet.
func (g *restoreRig) launching() bool {
	lock, _ := pgproc.ReadLockFile(pgproc.PIDFile(g.DataDirectory)) // A missing file has no status.
	return lock.Status == "" && slices.ContainsFunc(hostfs.Glob("/proc", "[0-9]*/cmdline"), func(path string) bool {
		return strings.Contains(hostfs.Owner{}.ReadText(path), "config_file="+g.ConfigFile)
	})
}

// closeSegment archives the current WAL segment, and returns its name.
func (g *restoreRig) closeSegment() string {
	name := g.sql("SELECT pg_walfile_name(pg_switch_wal())")
	await.True(g.t, "the archiver is idle", func() bool { return len(unarchived(g.Server)) == 0 })
	at, err := cluster.ParseLSN(g.sql("SELECT pg_current_wal_lsn()"))
	setuptest.Must(g.t, err)
	g.state.Archived = at - at%(1<<20)
	return name
}

// changePrimary begins a new timeline. With loss, the old one archives a row that the new one lacks.
func (g *restoreRig) changePrimary(loss bool) {
	if g.stop(); loss {
		g.sh("cp -a @/data @/standby")
		g.start()
		g.sql("INSERT INTO public.t VALUES (-1)")
		g.stop()
		g.sh("rm -r @/data; mv @/standby @/data")
	}
	g.sh("touch @/data/standby.signal")
	g.start()
	g.sql("SELECT pg_promote()")
	g.state.Timeline++
	g.state.Taken++
}

// wantRows starts the server as its agent would, and checks that it is a primary with the rows 1 to last.
func (g *restoreRig) wantRows(last int) {
	g.t.Helper()
	g.start()
	want := g.sql(fmt.Sprintf("SELECT false, array(SELECT generate_series(1, %d))", last))
	if got := g.sql("SELECT pg_is_in_recovery(), array(SELECT n FROM public.t ORDER BY n)"); got != want {
		g.t.Fatalf("recovery and rows are %s, want %s", got, want)
	}
}

func (g *restoreRig) ask(ctx context.Context, step string) (pcp.RestoreState, error) {
	switch step {
	case "begin":
		g.state.Node, g.state.Up = "h1", false
	case "accept", "cancel":
		g.state.Node, g.state.Up = "", true
	}
	return g.state, ctx.Err() // An interrupted command loses the response.
}

// run runs a command line of pgproxy restore, and returns what it prints, including its error.
func (g *restoreRig) run(ctx context.Context, line string) (string, error) {
	var out strings.Builder
	command, option, _ := strings.Cut(line, " ")
	r := &Command{
		Dialog: dialog.Dialog{Yes: true, DryRun: option == "--dry-run", Stdout: &out}, AcceptLoss: option == "--accept-loss", Unlock: option == "--unlock",
		server: g.LocalServer, ask: g.ask, quietPeriod: 50 * time.Millisecond, stallWait: g.stall,
	}
	err := r.load(ctx)
	if err == nil {
		err = map[string]func(context.Context) error{"begin": r.Begin, "try": r.Try, "accept": r.Accept, "cancel": r.Cancel, "finish": r.Finish}[command](ctx)
	}
	if err != nil {
		out.WriteString(err.Error())
	}
	g.t.Logf("pgproxy restore %s\n%s", line, &out)
	return out.String(), err
}

// expect runs a command line, and checks its result and that it prints the texts.
func (g *restoreRig) expect(succeeds bool, line string, texts ...string) string {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), 3*time.Minute)
	defer cancel()
	out, err := g.run(ctx, line)
	if (err == nil) != succeeds || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out, text) }) {
		g.t.Fatalf("%s returns the error %v and the output above, want success = %t and %q", line, err, succeeds, texts)
	}
	return out
}
