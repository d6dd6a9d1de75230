package pcp

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestBugReportHidesSharedSettings(t *testing.T) {
	shared := &cluster.Shared{Values: map[string]string{
		cluster.PostgresPrefix + "work_mem": "8MB", cluster.PostgresPrefix + "archive_command": "cp s3cret", cluster.ClientRules: "s3cret",
	}}
	d := Deps{Shared: &SharedDeps{Current: func() *cluster.Shared { return shared }}}
	if got, want := d.harmlessSettings(), "postgresql.archive_command: (hidden)\npostgresql.work_mem: 8MB\n"; got != want {
		t.Errorf("harmlessSettings() = %q, want %q", got, want)
	}
}
