package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/configs"
)

// findCluster returns the configuration of the cluster that --cluster names.
func findCluster(f *member.ConfigFile, name string) (*configs.Config, error) {
	switch {
	case f.Config == nil:
		return nil, f.Faults
	case name == configs.MainCluster:
		return f.Config, nil
	case f.Config.Cluster(name) == nil:
		return nil, usageError{fmt.Errorf("%s has no cluster %q", f.Name, name)}
	}
	return f.Config.ForCluster(f.Config.Cluster(name)), nil
}

// noticesOf returns the warnings about the named cluster. Those about an entry of clusters begin with
// member.NoticePrefix and its name, and all others concern main.
func noticesOf(name string, all []string) []string {
	return slices.DeleteFunc(all, func(notice string) bool {
		rest, named := strings.CutPrefix(notice, member.NoticePrefix)
		if name == configs.MainCluster {
			return named
		}
		return !named || !strings.HasPrefix(rest, name+": ")
	})
}
