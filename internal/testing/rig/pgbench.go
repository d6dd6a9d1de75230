package rig

import (
	"context"
	"strconv"
)

// LoadPgbench creates pgbench's tables on the host's server, for the application role.
func (h *Host) LoadPgbench(ctx context.Context, scale int) error {
	cmd := h.c.bin.Command(ctx, "pgbench", "--initialize", "--quiet", "--scale", strconv.Itoa(scale), "-h", h.IP, "-p", strconv.Itoa(ServerPort))
	cmd.Env = append(cmd.Env, h.c.Environment()...)
	return h.runIn(cmd)
}
