package pcp

import (
	"context"
	"errors"
	"net/http"
	"strings"
)

// createRequest is the body of the command that founds a cluster.
type createRequest struct {
	Members map[string]string `json:"members,omitempty"` // addresses by member name
}

// createCluster founds a cluster on a member that has no cluster state.
func (s *Server) createCluster(ctx context.Context, r *request) error {
	var q createRequest
	if err := r.decode(&q); err != nil {
		return err
	}
	for name, address := range q.Members {
		if err := errors.Join(checkName("name", name), checkName("address", address)); err != nil {
			return httpErrorf(http.StatusBadRequest, "%v", err)
		}
	}
	if err := s.deps.CreateCluster(ctx, q.Members); err != nil {
		return conflict("%v", err)
	}
	var names []string
	for _, m := range s.members() {
		names = append(names, m.Name)
	}
	return r.out.end("the cluster consists of %s", strings.Join(names, ", "))
}

// CreateCluster founds a cluster after all members have lost their cluster state. members has the addresses, by
// name, of the members that the responding member's file does not list.
func (c *Client) CreateCluster(ctx context.Context, members map[string]string) (string, error) {
	return c.command(ctx, "watchdog/create", createRequest{Members: members})
}
