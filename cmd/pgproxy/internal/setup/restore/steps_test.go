package restore

import (
	"cmp"
	"context"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// backedUpRig returns a rig whose row 1 follows its backup.
func backedUpRig(t *testing.T) *restoreRig {
	t.Parallel()
	g := newRestoreRig(t, usualBinaries(t), "pg_basebackup")
	g.sh(g.tool.backup)
	g.sql("INSERT INTO public.t VALUES (1)")
	return g
}

func TestRestoreEndsSenders(t *testing.T) {
	g := backedUpRig(t)
	g.sql("CREATE UNLOGGED TABLE public.u AS SELECT 5; ALTER SYSTEM SET wal_sender_timeout = 0; SELECT pg_reload_conf()")
	consumer, _ := g.background("exec pg_recvlogical -d postgres -S cdc --create-slot --start -s 1 -f /dev/null")
	await.True(t, "the consumer streams", func() bool { return g.sql("SELECT state FROM pg_stat_replication") == "streaming" })
	setuptest.Must(t, consumer.Signal(syscall.SIGSTOP))
	last := g.sql("INSERT INTO public.t VALUES (2); SELECT pg_walfile_name(pg_current_wal_lsn())")
	g.expect(true, "begin", "ending a WAL sender", "archived all its WAL")
	g.sh("ls @/archive/" + last)
	g.expect(true, "cancel")
	if g.wantRows(2); g.sql("TABLE public.u") != "5" {
		t.Errorf("the unlogged table has %q, want 5", g.sql("TABLE public.u"))
	}
}

func TestRestoreWithHungProcesses(t *testing.T) {
	pgtest.Long(t)
	g := backedUpRig(t)
	g.stall = 3 * time.Second
	g.sql("CREATE UNLOGGED TABLE public.u AS SELECT 5; ALTER SYSTEM SET archive_command = 'sleep 600'; SELECT pg_reload_conf()")
	checkpointer := g.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	g.sh("kill -STOP " + checkpointer)
	g.expect(false, "begin", "has not advanced")
	g.sh("kill -CONT " + checkpointer)
	g.expect(true, "begin", "the archive lacks 1 WAL files")
	g.sh(g.tool.restore)
	g.expect(true, "try", "not known to have been archived")
	g.sh("cp @/data.pgproxy-before-*/pg_wal/0* @/data/pg_wal") // See "Missing WAL" in the manual.
	if out := g.expect(true, "try"); strings.Contains(out, "WARNING") {
		t.Error("an attempt with the old WAL has a warning, want none")
	}
	g.expect(true, "cancel")
	if g.wantRows(1); g.sql("TABLE public.u") != "5" {
		t.Errorf("the unlogged table has %q, want 5", g.sql("TABLE public.u"))
	}
}

func TestRestoreRefusesWriters(t *testing.T) {
	g := backedUpRig(t)
	_, kill := g.background("exec cat >@/data/early")
	await.True(t, "the writer runs", func() bool { return hostfs.Exists(g.DataFile("early")) })
	g.expect(false, "begin", "is writing to")
	g.expect(false, "cancel", "is writing to")
	kill()
	g.expect(true, "begin")
	g.sh(g.tool.restore)
	for script, want := range map[string]string{
		"exec cat >>@/data/base/1/new": "is writing to " + g.DataFile("base/1/new"),
		"exec tar -C @/data -x":        "still working",
		"cd @/data; exec tar -x":       "still working",
		"rm -f @/data/backup.manifest; exec -a pgbackrest bash -c read --pg1-path=@/data --delta restore": "still working",
		"touch @/data/backup.manifest; exec -a pgbackrest bash -c read --pg1-path=@/data restore":         "still working",
	} {
		_, kill := g.background(script)
		await.Until(t, "the writer runs", func(context.Context) error {
			writer, err := findWriter([]place{{Dir: g.DataDirectory}})
			return cmp.Or(err, await.Equal(strings.Contains(writer, want), true))
		})
		for _, command := range []string{"try", "cancel", "begin"} {
			g.expect(false, command, want)
		}
		kill()
	}
	g.background("cd @/data; exec cat - 3<PG_VERSION") // A reader is no obstacle.
	g.expect(true, "cancel", "make sure that your backup tool has ended")
	g.wantRows(1)
}

// TestRestoreSeesChanges has a writer that no process shows, like one on another host.
func TestRestoreSeesChanges(t *testing.T) {
	dir := t.TempDir()
	setuptest.Must(t, setuptest.WriteTree(dir, map[string]string{"base/1/1": ""}))
	synctest.Test(t, func(t *testing.T) {
		r := &Command{server: host.LocalServer{Server: new(host.Server)}, record: record{Places: []place{{Dir: dir}}}}
		time.AfterFunc(quietPeriod/2, func() { _ = os.Truncate(dir+"/base/1/1", 1) })
		setuptest.WantError(t, "during a change", r.checkNoWriter(t.Context()), "has just changed "+dir+"/base/1/1")
		setuptest.WantError(t, "afterward", r.checkNoWriter(t.Context()), "")
	})
}

func TestRestoreRefusesUnfinishedCopies(t *testing.T) {
	pgtest.Long(t)
	g := backedUpRig(t)
	for damage, want := range map[string]string{
		"rm base/1/1259":                  "base/1/1259: no such file",
		"truncate -s 8192 base/1/1259":    "has 8192 bytes",
		"rm backup_label":                 "backup_label: no such file",
		"truncate -s 100 backup_manifest": "backup_manifest: unexpected end",
		"touch backup.manifest":           "pgBackRest has left",
		"sed -i 's/^LABEL: .*/LABEL: Barman backup main 1/' backup_label":                          barmanRecord + " is missing",
		"sed -i 's/^LABEL: /&Barman backup /' backup_label; echo begin_xlog=0/28 >" + barmanRecord: "from another backup",
		"mkdir barman_wal; touch " + barmanRecord:                                                  "which Barman writes last",
	} {
		g.expect(true, "begin")
		g.sh(g.tool.restore + "; cd @/data; " + damage)
		g.expect(false, "try", "the backup tool has not finished", want)
		g.expect(false, "accept --accept-loss", "run pgproxy restore try first")
	}
}

// TestRestoreStepByStep repairs one fault after the other, as the messages advise.
func TestRestoreStepByStep(t *testing.T) {
	g := backedUpRig(t)
	g.closeSegment()
	g.sql("INSERT INTO public.t VALUES (2)")
	second := g.closeSegment()
	first := regexp.MustCompile(`\w{24}`).FindString(hostfs.ReadText(g.dir + "/base/backup_label"))
	g.sh("echo 'max_connections = 20' >>@/agent/configuration/" + host.AutoConf)
	g.expect(true, "begin")
	g.sh(g.tool.restore, "time", "2200-01-01")
	g.sh("cd @/archive; mv $1 $2 @", first, second)
	g.expect(false, "try", "that the backup itself needs", "file is "+first)
	g.sh("mv @/$1 @/archive", first)
	g.expect(false, "try", "restarting with max_connections = 100", "has not reached its target", "file is "+second)
	g.expect(false, "accept --accept-loss", "has not reached its target")
	g.sh("mv @/$1 @/archive", second)
	g.expect(false, "try", "the target is later than the last commit")

	g.expect(true, "begin")
	g.sh(g.tool.restore + "; rm @/archive/" + second)
	g.expect(true, "try", "WARNING: the recovery lacks at least", "file is "+second)
	g.expect(true, "try --unlock")
	g.expect(false, "accept", "--accept-loss")
	g.expect(true, "accept --accept-loss", "WARNING")
	g.wantRows(1)
}

func TestRestoreAlongAChosenTimeline(t *testing.T) {
	pgtest.Long(t)
	g := backedUpRig(t)
	g.sql("SELECT pg_create_restore_point('here')")
	g.changePrimary(true)
	g.expect(true, "begin")
	g.sh(g.tool.restore+"; echo 'recovery_target_timeline = 1' >>@/data/"+host.AutoConf, "name", "here")
	g.expect(true, "try", "WARNING: the recovery has followed timeline 1")
	g.sh(": >@/agent/" + attemptLogFile) // The pause now has no known reason.
	g.expect(false, "accept", "run pgproxy restore try")
	g.expect(true, "try")
	g.expect(true, "accept", "WARNING")
	g.wantRows(1)
}

// TestRestoreWithLinks has the data, the WAL and a tablespace behind links, in a directory of root.
func TestRestoreWithLinks(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	g, disks := newRestoreRig(t, usualBinaries(t), "pg_basebackup"), setuptest.PublicTempDir(t)
	setuptest.Must(t, hostfs.GiveDirectory(disks+"/data", g.Owner), hostfs.GiveDirectory(disks+"/wal", g.Owner), hostfs.GiveDirectory(disks+"/space", g.Owner))
	g.stop()
	g.sh(`link() { mv $1/* $2; rmdir $1; ln -s $2 $1; }; link @/data/pg_wal $1/wal; link @/data $1/data`, disks)
	g.start()
	g.sql("CREATE TABLESPACE s LOCATION '" + disks + "/space'; ALTER TABLE public.t SET TABLESPACE s")
	g.sh(g.tool.backup + " -F tar")
	g.sql("INSERT INTO public.t VALUES (1)")
	for _, end := range []string{"cancel", "accept"} {
		g.expect(true, "begin")
		g.sh(`tar -C @/data -xf @/base/base.tar; tar -C $1/space -xf @/base/[0-9]*.tar; cp @/base/backup_manifest @/data
			echo "restore_command = 'cp @/archive/%f %p'" >>@/data/postgresql.auto.conf`, disks)
		g.expect(true, "try")
		g.expect(true, end)
		g.wantRows(1)
	}
	g.expect(true, "finish")
	if left, wal := hostfs.Glob(disks, "*.pgproxy-*"), hostfs.Resolved(g.DataFile("pg_wal")); len(left) > 0 || wal != disks+"/wal" {
		t.Errorf("the restore leaves %q and the WAL in %s, want nothing and %s/wal", left, wal, disks)
	}
}

// TestRetriesAreNoProgress has a standby that asks for further WAL every 20 ms.
func TestRetriesAreNoProgress(t *testing.T) {
	pgtest.Long(t)
	g := backedUpRig(t)
	g.stop()
	g.sh("touch @/data/standby.signal")
	g.start()
	var meter pgproc.Meter
	await.Until(t, "the startup process counts as idle", func(context.Context) error {
		r := readProgress(g.Server, &meter)
		return await.Equal(r.StartupPID != 0 && r.Bytes > 2<<20 && time.Since(r.Startup) > 2*time.Second, true)
	})
}

func TestLowerLimit(t *testing.T) {
	for _, message := range []string{
		"hot standby is not possible because max_connections = 100 is a lower setting than on the master server (its value was 200)",
		"max_connections = 100 is a lower setting than on the primary server, where its value was 200.",
	} {
		if got := lowerLimit.FindStringSubmatch(message); got == nil || got[1] != "max_connections" || got[2] != "200" {
			t.Errorf("lowerLimit finds %q in %q, want max_connections and 200", got, message)
		}
	}
}
