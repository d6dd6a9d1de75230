package configs

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// preparePatterns validates the regular expressions of pool.prepare.
func (v validator) preparePatterns() {
	for i, r := range v.Pool.PrepareRules() {
		path := fmt.Sprintf("pool.prepare[%d]", i)
		v.pattern(path+".user", r.User)
		v.pattern(path+".database", r.Database)
		for j, pattern := range r.Except {
			at := fmt.Sprintf("%s.except[%d]", path, j)
			if v.pattern(at, pattern); pattern == "" {
				v.fault(at, "must not be empty, because it would match every statement")
			}
		}
	}
}

// prepareModes reports each pool.prepare that applies to no session, because no cluster that has or inherits it
// uses transaction mode.
func (v validator) prepareModes() {
	const needs = "needs transaction mode; set pool.mode to transaction, here or in a route"
	used := v.HasMain() && v.usesTransactionMode(MainCluster, v.Pool)
	for i := range v.Clusters {
		switch e := &v.Clusters[i]; {
		case reflect.DeepEqual(e.Pool.Prepare, v.Pool.Prepare): // the cluster has inherited the rules
			used = used || v.usesTransactionMode(e.Name, e.Pool)
		case len(e.Pool.PrepareRules()) > 0 && !v.usesTransactionMode(e.Name, e.Pool):
			v.fault(fmt.Sprintf("clusters[%d].pool.prepare", i), needs)
		}
	}
	if len(v.Pool.PrepareRules()) > 0 && !used && v.Pool.Mode != pool.Transaction {
		v.fault("pool.prepare", needs)
	}
}

// usesTransactionMode reports whether the named cluster, whose pool section is p, or a route to it is in
// transaction mode.
func (v validator) usesTransactionMode(cluster string, p pool.Config) bool {
	return p.Mode == pool.Transaction || slices.ContainsFunc(v.Routes, func(r proxy.RouteConfig) bool {
		return cmp.Or(r.Cluster, MainCluster) == cluster && r.Pool.Mode == pool.Transaction
	})
}
