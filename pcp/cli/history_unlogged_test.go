package cli

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/pcp"
)

func TestHistoryNamesEmptiedTables(t *testing.T) {
	got := historyTable([]pcp.Change{{From: "h1", To: "h2", Kind: "upgrade", Lost: new(pcp.Loss), EmptiedUnlogged: true}}, view{})
	if strings.Contains(got, "nothing") || !strings.Contains(got, "has emptied all unlogged tables") {
		t.Errorf("the history is\n%s\nwant it to say that the unlogged tables were emptied, and not that nothing was lost", got)
	}
}
