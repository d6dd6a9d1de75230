package rig

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
)

// Status runs the command status on the host. A problem is not an error.
func (h *Host) Status(ctx context.Context) (clusterstatus.Status, error) {
	return clusterstatus.Parse(h.PCP(ctx, "-o", "json", "status"))
}

// Healthy returns nil if the host's member sees a healthy cluster.
func (h *Host) Healthy(ctx context.Context) error {
	s, err := h.Status(ctx)
	if err != nil {
		return err
	}
	return s.Healthy()
}

// Shows returns nil if the host's member reports a problem or a note of the given kind, about the named host unless that is empty.
func (h *Host) Shows(ctx context.Context, kind, about string) error {
	s, err := h.Status(ctx)
	if err != nil {
		return err
	}
	return s.Shows(kind, about)
}

// ShowsPrimary returns nil if the holder of the virtual IP reports that all other servers stream from the given host,
// and that synchronous replication is in effect, unless it is off.
func (c *Cluster) ShowsPrimary(ctx context.Context, want *Host) error {
	primary, err := c.replicating(ctx)
	if err == nil && !strings.HasPrefix(primary.Address, want.listedAs()+":") {
		err = fmt.Errorf("the holder shows %s as the primary, want %s", primary.Address, want.listedAs())
	}
	if err != nil {
		return err
	}
	return c.protected(ctx)
}

// protected returns an error while a failover would have to wait for synchronous replication to take effect. It accepts
// a status that it cannot read, such as that of an early release.
func (c *Cluster) protected(ctx context.Context) error {
	holders, err := c.Holders()
	if err != nil || len(holders) == 0 {
		return errors.Join(errors.New("no host has the virtual IP"), err)
	}
	s, _ := holders[0].Status(ctx)
	for _, f := range s.Trouble {
		if len(s.Nodes) > 1 && (f.Kind == "unprotected" || f.Kind == "synchronous_not_in_effect") {
			return fmt.Errorf("there is the problem %+v", f)
		}
	}
	return nil
}

func (c *Cluster) replicating(ctx context.Context) (clusterstatus.Node, error) {
	nodes, err := c.Nodes(ctx)
	if err != nil {
		return clusterstatus.Node{}, err
	}
	return clusterstatus.Replicating(nodes)
}
