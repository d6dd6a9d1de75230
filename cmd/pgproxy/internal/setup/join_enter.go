package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/cli"
)

const (
	// clusterTimeout limits the wait for a change of the cluster that normally takes seconds.
	clusterTimeout = time.Minute
	// unavailableTimeout limits the repetition of a request, for example during an election.
	unavailableTimeout = 20 * time.Second
	watchInterval      = 250 * time.Millisecond
)

// whenAvailable repeats a request for as long as the cluster cannot handle it, up to unavailableTimeout.
func whenAvailable[T any](ctx context.Context, request func() (T, error)) (T, error) {
	deadline, w := time.Now().Add(unavailableTimeout), dialog.NewWaiter(ctx)
	for {
		var result T
		err := dialog.During(ctx, "the member has not responded yet", func() (err error) { result, err = request(); return err })
		if !errors.Is(err, invite.ErrUnavailable) || time.Now().After(deadline) || !sleep.For(ctx, watchInterval) {
			return result, err
		}
		w.Because(err)
	}
}

// responds returns nil once the local member serves its socket, whether or not it belongs to a cluster.
func responds(ctx context.Context, local *pcp.Client) error {
	_, err := local.Running(ctx)
	return host.IgnoreCutOff(err)
}

// checkVote returns nil if the local member, which has the given name, is connected to its cluster and votes.
func checkVote(ctx context.Context, name string) error {
	local, err := host.LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	w, err := local.Watchdog(ctx)
	if err == nil && !slices.ContainsFunc(w.Members, func(m pcp.Member) bool { return m.Name == name && host.IsConnected(m) }) {
		err = errors.New("this member has no vote")
	}
	return err
}

func (j *joining) isMember(ctx context.Context) bool { return checkVote(ctx, j.Role.Name) == nil }

// hasData reports whether the configured data directory has files.
func hasData(context.Context) bool {
	cfg, err := host.ReadConfig(host.ConfigFile)
	return err == nil && cfg.Agent != nil && !hostfs.IsEmptyDirectory(cfg.Agent.DataDirectory)
}

// enter has the local member admitted, unless it already votes.
func (j *joining) enter(ctx context.Context) error {
	cfg, err := host.ReadConfig(host.ConfigFile)
	if err != nil {
		return err
	}
	votes := func(ctx context.Context) error { return checkVote(ctx, cfg.Name) }
	if votes(ctx) == nil {
		return nil
	}
	h := j.identity()
	h.Address = cfg.Member().Address
	_, err = whenAvailable(ctx, func() (offer *invite.Offer, err error) {
		if j.files.config == nil { // An earlier run has claimed a token, which may have been another one.
			if offer, err = j.client.Claim(ctx, h); err != nil {
				return nil, err
			}
		}
		return offer, j.client.Admit(ctx, h)
	})
	if err != nil && votes(ctx) != nil {
		return fmt.Errorf("%w\nThe members must be able to connect to %s", err, h.Address)
	}
	return dialog.Await(ctx, clusterTimeout, votes)
}

// awaitStandby waits until the local server streams. If its data directory is empty, it first builds the server with
// pgproxy recover. It never rebuilds a server, because the command may be repeated long after it has succeeded.
func (j *joining) awaitStandby(ctx context.Context) error {
	cfg, err := host.ReadConfig(host.ConfigFile)
	if err != nil {
		return err
	}
	own := host.OwnBackend(cfg)
	if own.Name == "" {
		return fmt.Errorf("%s lists no server of this host", host.ConfigFile)
	}
	local, err := host.LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	show, end := cli.NewProgressBar(j.Stdout, own.Name)
	deadline := time.Now().Add(clusterTimeout)
	for {
		node, err := findNode(ctx, local, own.Name, own.Address)
		switch {
		case err != nil:
		case node.Status == "up" && (node.Role == "primary" || host.IsStreaming(node)) && hostfs.Exists(filepath.Join(cfg.Agent.DataDirectory, "PG_VERSION")):
			err := end()
			awaitProtection(ctx, local)
			return err
		case node.Status != "recovering" && hostfs.IsEmptyDirectory(cfg.Agent.DataDirectory) && !j.progress.Adopted:
			started := false
			if err = j.checkStillEmpty(ctx, cfg); err == nil {
				_, err = local.Recover(ctx, own.Name, j.progress.InPlace, func(p pcp.Progress) error {
					if started = true; p.Task == "stream" {
						return errCopied
					}
					return show(p)
				})
			}
			if errors.Is(err, errCopied) {
				err = nil
			}
			if started && err != nil {
				return errors.Join(end(), err)
			}
		default:
			err = showServer(ctx, local, node, show)
		}
		if err == nil {
			deadline = time.Now().Add(clusterTimeout)
		} else if time.Now().After(deadline) {
			return errors.Join(end(), err)
		} else if time.Until(deadline) < clusterTimeout-dialog.QuietWait {
			_ = show(pcp.Progress{Detail: "waiting: " + err.Error()}) // A closed terminal must not interrupt the plan.
		}
		if !sleep.For(ctx, watchInterval) {
			return errors.Join(end(), ctx.Err())
		}
	}
}

// errCopied ends the request for a rebuild, which continues. The request does not report why a server does not stream.
var errCopied = errors.New("the copy is complete")

// checkStillEmpty returns an error if a copy in place would remove files from the directory of a tablespace.
func (j *joining) checkStillEmpty(ctx context.Context, cfg *configs.Config) error {
	if !j.progress.InPlace {
		return nil
	}
	p, err := j.client.Preview(ctx, j.identity())
	if err != nil {
		return err
	}
	for dir := range p.Needs.Tablespaces {
		if dir = cmp.Or(cfg.Agent.Tablespaces[dir], dir); !hostfs.IsEmptyDirectory(dir) {
			return fmt.Errorf("the primary has a tablespace in %s, which is not empty on this host", dir)
		}
	}
	return nil
}

// findNode returns the cluster's entry for a server, once it has the given address.
func findNode(ctx context.Context, local *pcp.Client, name, address string) (pcp.Node, error) {
	nodes, err := local.Nodes(ctx)
	if err != nil {
		return pcp.Node{}, err
	}
	for _, n := range nodes {
		if n.Name == name && n.Address == address {
			return n, nil
		}
	}
	return pcp.Node{}, fmt.Errorf("the cluster has not accepted the server %s at %s; pgproxy watchdog shows whose configuration differs", name, address)
}

// showServer shows what the local server is doing before it streams. It returns nil while the server or its agent
// is at work, and otherwise the reason why the cluster does not use the server.
func showServer(ctx context.Context, local *pcp.Client, node pcp.Node, show func(pcp.Progress) error) error {
	all, err := local.Health(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(h pcp.Health) bool { return h.Name == node.Name })
	if i < 0 || all[i].Agent == nil {
		return errors.New("the agent does not report")
	}
	switch h, a := all[i], all[i].Agent; {
	case a.Task != "":
		return show(pcp.Progress{Task: a.Task, Progress: a.Progress, Detail: a.Detail})
	case a.Trouble != "":
		return errors.New("the agent reports: " + a.Trouble)
	case a.Server == "starting":
		return show(pcp.Progress{Detail: "waiting: the server is replaying WAL before it accepts connections"})
	case h.Error != "":
		return fmt.Errorf("the health check of %s fails: %s", node.Address, h.Error)
	case node.Status == "recovering" && a.Server == "standby":
		return show(pcp.Progress{Detail: "waiting: the server replays its WAL, and does not stream yet; if this lasts, read its log"})
	}
	return fmt.Errorf("the server has the status %s and does not stream; see pgproxy status", strings.TrimSpace(node.Status+" "+node.Reason))
}

// protectionTimeout is how long join waits for synchronous replication to take effect with the new standby.
const protectionTimeout = 15 * time.Second

// awaitProtection gives the leader the time to make the new standby synchronous, so that the cluster is ready for a
// failover when join ends. After the timeout, pgproxy status has the reason.
func awaitProtection(ctx context.Context, local *pcp.Client) {
	_ = dialog.Await(ctx, protectionTimeout, func(ctx context.Context) error {
		status, err := local.Cluster(pcp.MainCluster).Status(ctx)
		if err == nil && slices.ContainsFunc(status.Problems, func(p pcp.Problem) bool {
			return p.Kind == "unprotected" || p.Kind == "synchronous_not_in_effect"
		}) {
			return errors.New("no standby has all commits yet")
		}
		return err
	})
}
