package settings

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// This file ends a rejection whose cause is gone. A value that has prevented logins or a start is tried again only after
// the host has got the files that it lacked, because a futile attempt would harm clients.

// valueRetryInterval is the time between two attempts with a value that ALTER SYSTEM refuses, such as a missing locale.
const valueRetryInterval = time.Minute

// values returns the values of the entries that are set.
func values(entries autoconf.Entries) map[string]string {
	all := make(map[string]string)
	for name, e := range entries {
		if e.Set {
			all[name] = e.Value
		}
	}
	return all
}

// lacking returns a description of what the host lacks for each of the entries that name a missing program, library or
// TLS file. For libraryDir, see pgconf.FindLibrary.
func (k *Keeper) lacking(entries autoconf.Entries, libraryDir string) map[string]string {
	all, settings := make(map[string]string), values(entries)
	for _, n := range slices.Backward(pgconf.Needs(settings)) {
		if n.Missing(libraryDir) {
			all[n.Setting] = n.String()
		}
	}
	if !slices.ContainsFunc(entries.Names(), func(name string) bool { return strings.HasPrefix(name, "ssl") }) {
		return all
	}
	configured, _ := pgconf.Read(k.deps.ConfigFile()) // After an error, the defaults apply.
	file, _ := k.deps.AutoConf.Read()
	effective := make(map[string]string)
	for _, layer := range []map[string]string{configured, values(file), settings} {
		maps.Copy(effective, layer)
	}
	for name, path := range pgconf.TLSFiles(effective, k.deps.DataDir()) {
		if !disk.Exists(path) {
			all[name] = "the file " + path + " of " + name
		}
	}
	return all
}

// describeLacking joins the result of lacking. It returns "" if the host lacks nothing.
func (k *Keeper) describeLacking(entries autoconf.Entries, libraryDir string) string {
	return strings.Join(slices.Sorted(maps.Values(k.lacking(entries, libraryDir))), " and ")
}

// endRejections forgets the rejections whose values deserve another attempt, and notes what the host lacks for the others.
func (k *Keeper) endRejections(ctx context.Context) error {
	if len(k.record.Rejected) == 0 {
		return nil
	}
	row, err := query.Row(ctx, k.deps.Conn, "SELECT "+local.LibraryDirectory)
	if err != nil {
		return err
	}
	var standing []rejection
	for _, r := range k.record.Rejected {
		lacked := r.Lacks
		r.Lacks = k.describeLacking(r.Entries, row[0])
		repaired := lacked != "" && r.Lacks == ""
		due := r.Step == cluster.RejectedValue && time.Since(r.At).Abs() >= valueRetryInterval
		if !repaired && !due {
			standing = append(standing, r)
		}
	}
	k.record.Rejected = standing
	return nil
}
