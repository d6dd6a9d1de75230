package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/invite"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/console"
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
	deadline := time.Now().Add(unavailableTimeout)
	for {
		result, err := request()
		if !errors.Is(err, invite.ErrUnavailable) || time.Now().After(deadline) || pause(ctx) != nil {
			return result, err
		}
	}
}

func pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(watchInterval):
		return nil
	}
}

// responds returns nil once the local member serves its socket, whether or not it belongs to a cluster.
func responds(ctx context.Context, local *pcp.Client) error {
	_, err := local.Running(ctx)
	return ignoreCutOff(err)
}

func ignoreCutOff(err error) error {
	if _, cut := errors.AsType[*pcp.CutOff](err); cut {
		return nil
	}
	return err
}

// readOwnConfig parses a configuration file of this host.
func readOwnConfig(path string) (*configs.Config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	f := configs.Parse(path, text)
	if len(f.Faults) > 0 {
		return nil, f.Faults
	}
	if f.Config.Member() == nil {
		return nil, fmt.Errorf("%s describes a standalone pgproxy, which belongs to no cluster", path)
	}
	return f.Config, nil
}

// enter has the local member admitted, unless it already votes.
func (j *joining) enter(ctx context.Context) error {
	cfg, err := readOwnConfig(ConfigFile)
	if err != nil {
		return err
	}
	local, err := LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	votes := func(ctx context.Context) error {
		w, err := local.Watchdog(ctx)
		if err == nil && !slices.ContainsFunc(w.Members, func(m pcp.Member) bool { return m.Name == cfg.Name && isConnected(m) }) {
			err = errors.New("this member has no vote")
		}
		return err
	}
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
	return Await(ctx, clusterTimeout, votes)
}

// copyPrimary builds the local server with pgproxy recover, and waits until it streams. It never starts a rebuild
// if the data directory holds a server, because the command may be repeated long after it has succeeded.
func (j *joining) copyPrimary(ctx context.Context) error {
	cfg, err := readOwnConfig(ConfigFile)
	if err != nil {
		return err
	}
	own := ownBackend(cfg)
	if own.Name == "" {
		return fmt.Errorf("%s lists no server of this host", ConfigFile)
	}
	local, err := LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	show, end := console.NewProgressBar(j.Stdout, own.Name)
	deadline := time.Now().Add(clusterTimeout)
	for {
		node, err := findNode(ctx, local, own.Name, own.Address)
		switch {
		case err != nil:
		case node.Status == "up" && (node.Role == "primary" || isStreaming(node)) && exists(filepath.Join(cfg.Agent.DataDirectory, "PG_VERSION")):
			return end()
		case node.Status == "recovering":
			if err = showRebuild(ctx, local, own.Name, show); err == nil {
				deadline = time.Now().Add(clusterTimeout)
			}
		case isEmptyDirectory(cfg.Agent.DataDirectory):
			started := false
			_, err = local.Recover(ctx, own.Name, false, func(p pcp.Progress) error { started = true; return show(p) })
			if started && err != nil {
				return errors.Join(end(), err)
			}
			if started {
				deadline = time.Now().Add(clusterTimeout)
			}
		default:
			err = fmt.Errorf("the server has the status %s and does not stream; see pgproxy status", node.Status)
		}
		if err != nil && time.Now().After(deadline) {
			return errors.Join(end(), err)
		}
		if err := pause(ctx); err != nil {
			return errors.Join(end(), err)
		}
	}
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

// showRebuild shows the progress of a rebuild that this process has not started. It returns the agent's error.
func showRebuild(ctx context.Context, local *pcp.Client, name string, show func(pcp.Progress) error) error {
	all, err := local.Health(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(h pcp.Health) bool { return h.Name == name })
	if i < 0 || all[i].Agent == nil {
		return errors.New("the agent does not report")
	}
	switch a := all[i].Agent; {
	case a.Task != "":
		return show(pcp.Progress{Task: a.Task, Progress: a.Progress, Detail: a.Detail})
	case a.Trouble != "":
		return errors.New("the copy has failed: " + a.Trouble)
	}
	return nil
}
