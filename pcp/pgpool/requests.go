package pgpool

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/pcp"
)

// operator handles the requests of one authenticated connection.
type operator struct {
	Deps
	client  *pcp.Client
	version pcp.PgpoolVersion // configured version of the pcp_* tools
}

// handle executes one request and returns the encoded response.
func (o *operator) handle(ctx context.Context, kind byte, payload string) ([]byte, error) {
	argument, _, _ := strings.Cut(payload, "\x00")
	argument = strings.TrimSpace(argument)
	switch kind {
	case 'L':
		nodes, err := o.client.Nodes(ctx)
		return message('l', commandComplete, strconv.Itoa(len(nodes))), err
	case 'I':
		return o.nodeInfo(ctx, argument)
	case 'H':
		return o.healthChecks(ctx, argument)
	case 'N':
		return o.processCount(ctx)
	case 'P':
		return o.processInfo(ctx, argument)
	case 'W':
		return o.watchdogInfo(ctx, argument)
	case 'C':
		return o.nodeCommand(ctx, 'c', argument, o.client.Attach)
	case 'D', 'd':
		return o.nodeCommand(ctx, 'd', argument, func(ctx context.Context, node string) (string, error) {
			return o.client.Detach(ctx, node, 0)
		})
	case 'O':
		return o.nodeCommand(ctx, 'c', argument, func(ctx context.Context, node string) (string, error) {
			return o.client.Recover(ctx, node, false, func(pcp.Progress) error { return nil })
		})
	case 'J', 'j':
		return o.nodeCommand(ctx, 'd', argument, func(ctx context.Context, node string) (string, error) {
			return o.client.Promote(ctx, node, 0, func(pcp.Event) error { return nil })
		})
	case 'Z':
		if argument == "c" {
			return nil, errors.New("cluster scope is not supported; each member reloads a changed file automatically within two seconds")
		}
		_, err := o.client.Reload(ctx)
		return message('z', commandComplete), err
	case 'T':
		_, err := o.client.Stop(ctx)
		return message('t', commandComplete), err
	case 't':
		return nil, errors.New("cluster scope is not supported; run systemctl stop pgproxy on each host")
	case 'A': // set the client's message level; ignored because only errors are sent
		return message('a', commandComplete), nil
	case 'B':
		return nil, errors.New("pgpool-II parameters are not available; pgproxy check -c FILE compares a file with the active configuration")
	case 'G':
		return nil, errors.New("there is no query cache")
	case 'V':
		return nil, errors.New("there is no log file to rotate: the log goes to standard error")
	}
	return nil, fmt.Errorf("unknown request %q", kind)
}

// nodeCommand resolves a node ID to a backend name, calls run with it, and returns a success message of type
// reply.
func (o *operator) nodeCommand(ctx context.Context, reply byte, id string, run func(context.Context, string) (string, error)) ([]byte, error) {
	nodes, err := o.client.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	i, err := parseIndex(id, len(nodes))
	if err != nil {
		return nil, err
	}
	_, err = run(ctx, nodes[i].Name)
	return message(reply, commandComplete), err
}

// parseIndex parses a node ID and checks that it is in the range 0 to nodes-1.
func parseIndex(id string, nodes int) (int, error) {
	i, err := strconv.Atoi(id)
	if err != nil || i < 0 || i >= nodes {
		return 0, fmt.Errorf("unknown node %q; valid node IDs are 0 to %d", id, nodes-1)
	}
	return i, nil
}
