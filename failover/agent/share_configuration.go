package agent

import "github.com/pgproxy/pgproxy/internal/joining/invite"

// Configuration returns the configuration files of the local server, for a host that joins the cluster.
func (a *Agent) Configuration() (*invite.Postgres, error) { return a.server.Layout().Share() }

// HBAFile returns the path of the server's pg_hba.conf, or "" if the agent has never connected to the server.
func (a *Agent) HBAFile() string { return a.server.Layout().HBAFile }
