package pcp

import (
	"context"
	"fmt"
	"strings"
	"time"
)

const (
	// unloggedVerb is the forwarded request for Deps.UnloggedTables.
	unloggedVerb = "unlogged-tables"
	// unloggedTimeout limits a member's work on that request.
	unloggedTimeout = 4 * time.Second
	// maxUnloggedNames is the number of tables that a warning names.
	maxUnloggedNames = 20
)

// unloggedWarning returns a sentence about the rows of unlogged tables that a switchover to target would lose. It returns
// "" if there are none. An empty target stands for any streaming standby.
func (d *Deps) unloggedWarning(ctx context.Context, target string) string {
	state := d.Cluster.State()
	primary := state.UpPrimary()
	if d.UnloggedTables == nil || primary == nil || primary.Agent == "" || primary.Name == target || state.Shares(primary.Name, target) {
		return ""
	}
	names, err := askAgent(ctx, d, primary.Agent, unloggedVerb, d.UnloggedTables, unloggedTimeout)
	switch more := len(names) - maxUnloggedNames; {
	case err != nil:
		return "the switchover empties all unlogged tables, which could not be listed: " + oneLine(Brief(err.Error()))
	case len(names) == 0:
		return ""
	case more > 0:
		names = append(names[:maxUnloggedNames], fmt.Sprintf("and %d more", more))
	}
	return "the switchover empties these unlogged tables: " + oneLine(strings.Join(names, ", "))
}
