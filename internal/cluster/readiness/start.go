package readiness

import (
	"fmt"
	"strconv"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Program is one of PostgreSQL's programs that the agent runs.
type Program struct {
	Name   string
	Blocks cluster.Ability // the abilities that the server loses without it
}

// Programs returns the programs that a server needs. A server on a DRBD disk is never rewound or rebuilt.
func Programs(onDRBD bool) []Program {
	all := []Program{{"postgres", cluster.AllAbilities}, {"pg_ctl", cluster.CanStart}, {"pg_controldata", cluster.CanStart}}
	if onDRBD {
		return all
	}
	return append(all, Program{"pg_rewind", cluster.CanFollow}, Program{"pg_basebackup", cluster.CanFollow}, Program{"pg_waldump", cluster.CanFollow})
}

// ReceiverLibrary is the library with which a standby connects to its primary.
const ReceiverLibrary = "libpqwalreceiver"

// Directories lists the directories in the data directory without which the server does not start or fails at its next
// checkpoint. They are often empty, so scripts that clean up remove them.
var Directories = []string{
	"pg_commit_ts", "pg_dynshmem", "pg_logical/mappings", "pg_logical/snapshots", "pg_notify", "pg_replslot", "pg_snapshots", "pg_tblspc",
	"pg_twophase",
}

// StartSettings lists the settings that CheckStart and CheckWritable read, apart from those of Settings.
var StartSettings = []string{"shared_buffers", "huge_pages", readOnly}

// Memory describes the memory of a host, in bytes. The zero value means that it is unknown.
type Memory struct {
	Total     uint64 // including swap space
	HugePages uint64
}

// Stored describes the objects that a start loads from the data directory.
type Stored struct {
	Version         uint64 // server_version_num
	Slots, Prepared uint64 // numbers of permanent replication slots and of prepared transactions
	LogicalSlot     string // name of a permanent logical slot, or ""
}

// CheckStart finds the configured values that prevent a start because of the server's data or the host's memory. A trial
// start has neither.
func CheckStart(s Server, v Values, stored Stored, m Memory) (all []cluster.Defect) {
	number := func(name string) uint64 {
		n, _ := strconv.ParseUint(v.Configured[name], 10, 64) // A setting that the version lacks counts as 0.
		return n
	}
	// blame names the first of the settings that has changed since the server started.
	blame := func(why string, names ...string) {
		for _, name := range names {
			if running := v.Running[name]; running != v.Configured[name] {
				text := fmt.Sprintf("%s would be %s at the next start, and %s", name, v.Configured[name], why)
				all = append(all, cluster.Defect{Blocks: cluster.CanStart, Text: text, Advice: s.Set(name, running)})
				return
			}
		}
	}
	if stored.Slots > number("max_replication_slots") {
		blame(fmt.Sprintf("the server has %d replication slots", stored.Slots), "max_replication_slots")
	}
	if stored.Prepared > number("max_prepared_transactions") {
		blame(fmt.Sprintf("the server has %d prepared transactions", stored.Prepared), "max_prepared_transactions")
	}
	// From PostgreSQL 19 on, a logical slot raises the level from replica by itself.
	if level := v.Configured["wal_level"]; stored.LogicalSlot != "" && (level == "minimal" || level == "replica" && stored.Version < 190000) {
		blame("the logical replication slot "+stored.LogicalSlot+" needs a higher level", "wal_level")
	}
	const blockSize = 8 << 10
	switch buffers := number("shared_buffers") * blockSize; {
	case m.Total == 0:
	case buffers > m.Total:
		blame("the host has less memory than that many blocks", "shared_buffers")
	case v.Configured["huge_pages"] == "on" && buffers > m.HugePages:
		blame("the host has too few huge pages for shared_buffers", "huge_pages", "shared_buffers")
	}
	return all
}
