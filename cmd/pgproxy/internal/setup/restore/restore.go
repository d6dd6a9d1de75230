package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/pcp"
)

// proposalWait is how long a step of a restore is repeated while the cluster refuses it, for example in an election.
const proposalWait = 30 * time.Second

// pgproxy restore writes these files in the agent's directory.
const (
	restoreFile    = "restore.json"
	attemptLogFile = "restore.log"
)

// Command implements pgproxy restore.
type Command struct {
	dialog.Dialog
	Timeline   uint32 // the timeline to follow, or 0 for the default
	HostIsLost bool
	Unlock     bool
	AcceptLoss bool

	server   host.LocalServer
	ask      func(ctx context.Context, step string) (pcp.RestoreState, error) // sends a step to the local member
	cluster  pcp.RestoreState
	record   record
	accepted bool // true if the last restore has ended with its acceptance

	endedSenders           []int
	quietPeriod, stallWait time.Duration // replace the constants of the same names in tests
}

// A record is what a host stores about its restores.
type record struct {
	Places []place `json:"places"`
	// Aside is true if Places contain none of the old data, and false if they contain nothing else.
	Aside bool `json:"aside"`
	// Promoted is true from just before the promotion of the attempt.
	Promoted bool     `json:"promoted"`
	WAL      knownWAL `json:"wal"`
	// Verdict describes the attempt as it was before its promotion.
	Verdict verdict `json:"verdict,omitzero"`
	// Next is the command that continues the restore. The agent reports it for pgproxy status.
	Next string `json:"next,omitempty"`
	// Kept holds the places of earlier restores whose old data has not been deleted.
	Kept []place `json:"kept"`
}

// Do inspects the host and the cluster, and calls step, which is one of Begin, Try, Accept, Cancel and Finish.
func (r *Command) Do(ctx context.Context, step func(context.Context) error) error {
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	ctx = r.ReportingWaits(ctx)
	if r.server, err = host.FindLocalServer(ctx); err != nil {
		return err
	}
	if err := r.server.CheckVolumes(); err != nil && !r.HostIsLost {
		return err
	}
	local, err := host.LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	r.ask = local.Cluster(pcp.MainCluster).Restore
	if err := r.load(ctx); err != nil {
		return err
	}
	return step(ctx)
}

// load reads the state of the restore from the cluster and from this host's record.
func (r *Command) load(ctx context.Context) (err error) {
	if r.cluster, err = r.ask(ctx, "show"); err != nil {
		return fmt.Errorf("%w\nFollow the advice of pgproxy status. If you cannot repair that, see \"Recovery by hand\" in backups.md", err)
	}
	if err := r.server.ReadRecord(restoreFile, &r.record); err != nil {
		return err
	}
	switch node := r.cluster.Node; {
	case node == "" && (r.record.Aside || slices.ContainsFunc(r.record.Places, func(p place) bool { return r.oldEntries(p) > 0 })):
		// Another host may have given this one up during a move, or after the promotion.
		r.accepted = r.record.Promoted && r.cluster.Primary == host.OwnBackend(r.server.Config).Name && !r.cluster.Rebuild
		r.record = record{Kept: slices.Concat(r.record.Kept, r.record.Places)}
	case node == "" || r.HostIsLost:
	case node != host.OwnBackend(r.server.Config).Name:
		return fmt.Errorf("%s. If that host is lost, run pgproxy restore cancel --host-is-lost", r.cluster.Refusal)
	case len(r.record.Places) == 0:
		return fmt.Errorf(`%s is lost, so it is unknown which files are the old data; see "Recovery by hand" in backups.md`, r.server.AgentFile(restoreFile))
	}
	return nil
}

// oldEntries returns the number of entries that have been moved aside from p.
func (r *Command) oldEntries(p place) int { return len(r.server.Owner.Glob(p.aside(), "*")) }

func (r *Command) save() error {
	text, err := json.Marshal(r.record)
	if err != nil {
		return err
	}
	return r.server.Owner.WriteFile(r.server.AgentFile(restoreFile), text, 0o600)
}

// continueWith saves the record, with the command that continues the restore.
func (r *Command) continueWith(next string) error {
	r.record.Next = next
	return r.save()
}

// propose records a step in the cluster state.
func (r *Command) propose(ctx context.Context, step string) error {
	return dialog.Await(ctx, proposalWait, func(ctx context.Context) (err error) {
		r.cluster, err = r.ask(ctx, step)
		return err
	})
}

// run runs a plan, and then prints what the operator does next.
func (r *Command) run(ctx context.Context, heading, next string, steps ...dialog.Step) error {
	err := r.Run(ctx, dialog.Plan{Heading: heading, Steps: steps})
	if err == nil && !r.DryRun {
		r.Printf("\n%s\n", next)
	}
	return err
}

// each calls f for the places, as the server's user.
func (r *Command) each(places []place, f func(place) error) error {
	return r.server.Owner.As(func() error {
		for _, p := range places {
			if err := f(p); err != nil {
				return err
			}
		}
		return nil
	})
}

// Begin leaves the cluster stopped and this host's directories empty.
func (r *Command) Begin(ctx context.Context) (err error) {
	next := fmt.Sprintf("Restore the backup into %s, as the user %s.%s\nWhen the tool has finished, run pgproxy restore try. To go back, run pgproxy restore cancel.",
		r.server.DataDirectory, r.server.User, r.toolOptions())
	if r.record.Aside {
		return r.run(ctx, "pgproxy will make room for another attempt.", next, r.discard("begin"))
	}
	var steps []dialog.Step
	if r.cluster.Node == "" {
		if r.cluster.Refusal != "" {
			return errors.New(r.cluster.Refusal)
		}
		r.record = record{Kept: r.record.Kept}
		if r.record.Places, err = findPlaces(ctx, r.server); err != nil {
			return err
		}
		steps = append(steps, dialog.Step{Title: "Keep all clients out, and stop the other servers", Do: r.takeOutOfUse})
	}
	for _, problem := range r.cluster.Archive {
		r.Printf("warning: %s\n", problem)
	}
	return r.run(ctx, "pgproxy will stop the cluster for a restore.", next, append(steps,
		dialog.Step{Title: "Stop this server, which archives its remaining WAL", Do: r.stopOldServer},
		dialog.Step{Title: "Move its data aside, to these directories", Details: asides(r.record.Places), Do: r.moveAside})...)
}

func (r *Command) moveAside(ctx context.Context) error {
	if err := r.checkNoWriter(ctx); err != nil {
		return err
	}
	if err := r.each(r.record.Places, func(p place) error { return moveEntries(ctx, r.server.Owner, p.Dir, p.aside(), p.Prefix) }); err != nil {
		return err
	}
	for i, p := range r.record.Places {
		r.record.Places[i].Moved = r.oldEntries(p)
	}
	r.record.Aside = true
	return r.continueWith("try")
}

func (r *Command) takeOutOfUse(ctx context.Context) error {
	for _, p := range r.record.Places {
		if err := p.create(ctx, r.server.Owner); err != nil {
			return err
		}
	}
	r.learnWAL()
	if err := r.continueWith("begin"); err != nil {
		return err
	}
	return r.propose(ctx, "begin")
}

// discard returns the step that deletes an attempt, for the given command.
func (r *Command) discard(command string) dialog.Step {
	return dialog.Step{Title: "Stop this server, and delete the restored files", Do: func(ctx context.Context) error {
		if err := r.each(r.record.Places, place.checkAside); err != nil {
			return err
		}
		// A running attempt writes too, but may be stopped only after the proposal.
		running := r.server.Running(ctx)
		if !running {
			if err := r.checkNoWriter(ctx); err != nil {
				return err
			}
		}
		if err := r.propose(ctx, "discard"); err != nil {
			return err
		}
		r.record.Promoted = false
		if err := errors.Join(r.continueWith(command), r.server.StopCompletely(ctx)); err != nil {
			return err
		}
		if running {
			if err := r.checkNoWriter(ctx); err != nil {
				return err
			}
		}
		for _, link := range r.server.Owner.Glob(r.server.DataDirectory, "pg_tblspc/*") {
			if dir := hostfs.Resolved(link); !covers(r.record.Places, dir) {
				r.Printf("warning: only the backup has the tablespace in %s, so you must delete its files yourself\n", dir)
			}
		}
		if err := r.each(r.record.Places, place.empty); err != nil {
			return err
		}
		return r.continueWith("try")
	}}
}

// Accept makes the attempt the cluster's data.
func (r *Command) Accept(ctx context.Context) error {
	const next = "The restore is accepted, and pgproxy status shows the rebuilds. Take a new base backup.\n" +
		"When you no longer need the old data, run pgproxy restore finish."
	if r.accepted {
		r.Printf("%s\n", next)
		return nil
	}
	if err := r.checkRestored(ctx); err != nil {
		return err
	}
	if err := r.checkTried(ctx); err != nil {
		return err
	}
	v := r.record.Verdict
	if v.Avoidable && !r.AcceptLoss {
		return fmt.Errorf("%s%s\nTo keep the attempt as it is, add --accept-loss", v.Lacks, r.remedy(v))
	}
	r.warn(v)
	promote := dialog.Step{Title: "Promote the recovered server to an unused timeline", Do: r.promote}
	if !r.record.Promoted {
		promote.Details = []string{r.server.LastCommit(ctx)}
	}
	commit := dialog.Step{Title: "Make it the primary, and rebuild the other servers in place", Do: func(ctx context.Context) error { return r.propose(ctx, "accept") }}
	if old := r.cluster.Primary; old != r.cluster.Node {
		commit.Details = []string{fmt.Sprintf("the former primary %s is detached, and keeps its data until you run pgproxy recover %[1]s or pgproxy attach %[1]s", old)}
	} else if !hostfs.Exists(filepath.Join(r.record.Places[0].aside(), "global/pg_control")) {
		commit.Details = []string{"WARNING: this host has no old data; to keep a copy of it, first run pgproxy detach for a standby"}
	}
	heading := fmt.Sprintf("pgproxy will replace the cluster's data, which is on timeline %d. You cannot cancel the restore afterward.", r.cluster.Timeline)
	return r.run(ctx, heading, next, promote, commit, r.awaitPrimary())
}

func (r *Command) awaitPrimary() dialog.Step {
	return dialog.Step{Title: "Wait for the primary", Do: func(ctx context.Context) error {
		return dialog.Await(ctx, host.ServiceTimeout, func(ctx context.Context) error {
			now, err := r.ask(ctx, "show")
			if err == nil && !now.Up {
				err = errors.New("the restore has ended, but no primary is up yet; see pgproxy status")
			}
			return err
		})
	}}
}

// Cancel returns the cluster to its old data.
func (r *Command) Cancel(ctx context.Context) error {
	const heading, next = "pgproxy will cancel the restore.", "The restore is canceled, and the servers are starting; see pgproxy status."
	var steps []dialog.Step
	switch {
	case r.accepted:
		return errors.New("the last restore was accepted, and can no longer be canceled; see backups.md")
	case r.cluster.Node == "":
		r.Printf("No restore is under way.\n")
		return nil
	case r.HostIsLost:
		return r.run(ctx, heading, next, dialog.Step{
			Title: "Detach " + r.cluster.Node + ", and mark it to be rebuilt", Do: func(ctx context.Context) error { return r.propose(ctx, "abandon") },
		})
	case r.record.Aside:
		steps = append(steps, r.discard("cancel"))
	case !r.server.Running(ctx):
		steps = append(steps, dialog.Step{Title: "Check that no other process writes to the server's directories", Do: r.checkNoWriter})
	}
	return r.run(ctx, heading, next, append(steps, dialog.Step{Title: "Put the old data back, and start the servers", Do: r.putBack, Details: []string{
		"WARNING: make sure that your backup tool has ended, because it would overwrite the old data",
		"pgproxy looks for it, but can miss one that is idle or runs on another host",
	}})...)
}

func (r *Command) putBack(ctx context.Context) error {
	r.record.Aside = false
	if err := r.continueWith("cancel"); err != nil {
		return err
	}
	if err := r.each(r.record.Places, func(p place) error { return moveEntries(ctx, r.server.Owner, p.aside(), p.Dir, p.Prefix) }); err != nil {
		return err
	}
	if err := r.propose(ctx, "cancel"); err != nil {
		return err
	}
	return removeAsides(ctx, r.server.Owner, r.record.Places)
}

// Finish deletes the old data.
func (r *Command) Finish(ctx context.Context) error {
	switch {
	case r.cluster.Node != "":
		return errors.New(r.cluster.Refusal)
	case len(r.record.Kept) == 0:
		r.Printf("This host has no data from before a restore.\n")
		return nil
	case !r.cluster.Up:
		return errors.New("no primary is up, so the old data may still be needed; see pgproxy status")
	}
	return r.run(ctx, "pgproxy will delete the data from before the restore.", "The restore is finished.",
		dialog.Step{Title: "Delete these directories", Details: asides(r.record.Kept), Do: func(ctx context.Context) error {
			if err := r.each(r.record.Kept, func(p place) error { return hostfs.IgnoreMissing(removeEntries(p.aside(), "")) }); err != nil {
				return err
			}
			if err := removeAsides(ctx, r.server.Owner, r.record.Kept); err != nil {
				return err
			}
			r.record = record{}
			return r.save()
		}})
}
