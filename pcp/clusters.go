package pcp

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// MainCluster is the name of the cluster that the top-level sections of the configuration describe. Its
// watchdog also manages the members and the virtual IPs.
const MainCluster = "main"

// memberVerbs lists the endpoints that concern a pgproxy process or the watchdog. They need no cluster, and the
// server of MainCluster handles them even if the request names another one.
var memberVerbs = []string{
	"GET clusters", "GET config", "GET report", "POST profile", "POST reload", "POST stop", "POST events/test",
	"GET config/diff", "GET config/shared", "POST config/shared",
	"POST watchdog/add", "POST watchdog/remove", "POST vip/move", "POST token",
	"POST takeover", "POST takeover/plan", "POST watchdog/rejoin", "POST watchdog/create",
}

// splitPath returns the cluster and the endpoint in the path of a request. cluster is empty if the path names
// none, and both are empty if the path is not part of the API.
func splitPath(path string) (cluster, endpoint string) {
	endpoint, ok := strings.CutPrefix(path, "/v1/")
	if !ok {
		return "", ""
	}
	if rest, ok := strings.CutPrefix(endpoint, "clusters/"); ok {
		cluster, endpoint, _ = strings.Cut(rest, "/")
	}
	return cluster, endpoint
}

// clusterServers returns the servers of the clusters by name, and the names in the order of the configuration.
// Both are empty if the configuration has no clusters section.
func (s *Server) clusterServers() (servers map[string]*Server, names []string) {
	servers, names = make(map[string]*Server), []string{}
	if s.deps.Clusters != nil {
		for _, c := range s.deps.Clusters() {
			servers[c.deps.Name], names = c, append(names, c.deps.Name)
		}
	}
	return servers, names
}

// serverFor returns the server that handles a request for verb, such as "GET nodes". cluster is empty if the
// request names none. Such a request is refused if it could mean more than one cluster.
func (s *Server) serverFor(cluster, verb string) (*Server, error) {
	servers, names := s.clusterServers()
	switch {
	case cluster != "" && cluster != MainCluster && servers[cluster] == nil:
		if len(names) == 0 {
			names = []string{MainCluster}
		}
		return nil, httpErrorf(http.StatusBadRequest, "unknown cluster %q; %s has: %s", cluster, s.deps.Member, strings.Join(names, ", "))
	case cluster == MainCluster, len(names) == 0, slices.Contains(memberVerbs, verb):
		return s, nil
	case cluster != "":
		return servers[cluster], nil
	case verb == "GET watchdog":
		return s, nil
	case len(names) == 1:
		return servers[names[0]], nil
	}
	return nil, httpErrorf(http.StatusBadRequest, "%s has several clusters; choose one with --cluster: %s", s.deps.Member, strings.Join(names, ", "))
}

// clusters responds with the names of the clusters.
func (s *Server) clusters(_ context.Context, r *request) error {
	_, names := s.clusterServers()
	return r.out.value(names)
}

// Clusters returns the names of the member's clusters, including MainCluster if it has backends. It returns no
// names if the member's configuration has no clusters section, or if the member is a witness.
func (c *Client) Clusters(ctx context.Context) (names []string, err error) {
	header, err := c.fetch(ctx, http.MethodGet, "clusters", nil, &names)
	if parseCutOff(header) != nil { // the names are never stale
		err = nil
	}
	return names, err
}

// Cluster returns a client whose requests apply to the named cluster. It shares the connections of c. If name
// is empty, the requests name no cluster.
func (c *Client) Cluster(name string) *Client {
	one := *c
	if one.prefix = ""; name != "" {
		one.prefix = "clusters/" + url.PathEscape(name) + "/"
	}
	return &one
}
