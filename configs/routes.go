package configs

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// maxIdentifier is the length in bytes at which PostgreSQL truncates the name of a role or database.
const maxIdentifier = 63

func (v validator) routes() {
	oneOf(v, "unrouted", v.Unrouted, proxy.UnroutedAllow, proxy.UnroutedRefuse)
	if v.Unrouted == proxy.UnroutedRefuse && len(v.Routes) == 0 {
		v.warning("unrouted", "is refuse, but there are no routes, so every client is refused")
	}
	earlier := make(map[[3]string]string) // paths by the patterns for database, user and server name
	for i := range v.Routes {
		r, path := &v.Routes[i], fmt.Sprintf("routes[%d]", i)
		v.routePattern(path+".database", r.Database)
		v.routePattern(path+".user", r.User)
		v.routePattern(path+".server_name", r.ServerName)
		if r.ServerName != "" && !v.Listen.TLS.HasCertificate() {
			v.warning(path+".server_name", "never matches, because only clients with TLS send a server name and listen.tls has no certificate")
		}
		if first := shadowedBy(r, earlier); first != "" {
			v.warning(path, "never applies, because %s comes first and matches the same clients", first)
		} else {
			earlier[[3]string{r.Database, r.User, r.ServerName}] = path
		}
		if !r.Refuse {
			v.destination(path, r)
		} else if *r != (proxy.RouteConfig{Database: r.Database, User: r.User, ServerName: r.ServerName, Refuse: true}) {
			v.fault(path+".refuse", "allows only the keys database, user and server_name in the same route")
		}
	}
}

// shadowedBy returns the path of an earlier route in which each pattern is empty or equals that of r. It returns ""
// if there is none.
func shadowedBy(r *proxy.RouteConfig, earlier map[[3]string]string) string {
	for _, database := range []string{r.Database, ""} {
		for _, user := range []string{r.User, ""} {
			if path := cmp.Or(earlier[[3]string{database, user, r.ServerName}], earlier[[3]string{database, user, ""}]); path != "" {
				return path
			}
		}
	}
	return ""
}

// routePattern validates a pattern of a route. A plain name is never compiled, so it does not count toward the
// memory limit for regular expressions.
func (v validator) routePattern(path, pattern string) {
	if regexp.QuoteMeta(pattern) != pattern || !utf8.ValidString(pattern) {
		v.pattern(path, pattern)
	}
}

// destination validates the keys of a route that say where its clients go.
func (v validator) destination(path string, r *proxy.RouteConfig) {
	for _, key := range [][2]string{{"dbname", r.DBName}, {"role", r.Role}} {
		if len(key[1]) > maxIdentifier || strings.ContainsRune(key[1], 0) {
			v.fault(path+"."+key[0], "want a name of at most %d bytes without a zero byte", maxIdentifier)
		}
	}
	if r.Role != "" && r.User == "" {
		v.fault(path+".role", "needs user, which says who may act as this role")
	}
	if r.PasswordFile != "" && r.Role == "" {
		v.fault(path+".password_file", "needs role")
	}
	inherited := v.Pool
	switch name := cmp.Or(r.Cluster, MainCluster); {
	case name == MainCluster && !v.HasMain():
		v.fault(path+".cluster", "must name an entry of clusters, because the file has no top-level backends")
	case name == MainCluster:
	case v.Cluster(name) == nil:
		v.fault(path+".cluster", "clusters has no entry with the name %q", name)
	default:
		inherited = v.Cluster(name).Pool
	}
	if r.Pool != (pool.RouteConfig{}) {
		v.poolSize(path+".pool", inherited.For(r.Pool))
	}
}
