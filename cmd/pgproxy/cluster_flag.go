package main

import (
	"fmt"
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

// noticesOf returns the warnings about the named cluster, or all warnings if name is empty. Those about an entry
// of clusters already begin with member.NoticePrefix and its name. The others concern main, and get that prefix
// if cfg has several clusters.
func noticesOf(cfg *configs.Config, name string, all []string) (selected []string) {
	for _, notice := range all {
		about := configs.MainCluster
		if rest, named := strings.CutPrefix(notice, member.NoticePrefix); named {
			about, _, _ = strings.Cut(rest, ": ")
		} else if len(cfg.Clusters) > 0 && cfg.HasMain() {
			notice = member.NoticePrefix + about + ": " + notice
		}
		if name == "" || name == about {
			selected = append(selected, notice)
		}
	}
	return selected
}
