package rig

import (
	"context"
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

// ShowsPrimary returns nil if the holder of the virtual IP reports that all other servers stream from the given host.
func (c *Cluster) ShowsPrimary(ctx context.Context, want *Host) error {
	primary, err := c.replicating(ctx)
	if err == nil && !strings.HasPrefix(primary.Address, want.IP+":") {
		err = fmt.Errorf("the holder shows %s as the primary, want %s", primary.Address, want.IP)
	}
	return err
}

func (c *Cluster) replicating(ctx context.Context) (clusterstatus.Node, error) {
	nodes, err := c.Nodes(ctx)
	if err != nil {
		return clusterstatus.Node{}, err
	}
	return clusterstatus.Replicating(nodes)
}
