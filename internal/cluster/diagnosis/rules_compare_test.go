package diagnosis

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestDifferences(t *testing.T) {
	digest := func(key, text string) string {
		return cluster.Digest(func(text string) []byte { return []byte(text + key + "......") }, text)
	}
	changed := cluster.HostNeed{Database: "shop", Locale: "de_DE", Recorded: "2.36", Actual: "2.41"}
	file := cluster.HostNeed{Database: "shop", File: "german.stop", Missing: true}
	finding := func(subject, kind, detail string) string {
		return kind + " " + subject + ": " + kindOf(kind).text(detail)
	}
	const changedText = "the default collation of database shop: version 2.41 instead of 2.36"
	for name, test := range map[string]struct {
		change func(s *cluster.State, h1, h2, h3 *cluster.Report)
		want   []string
	}{
		"healthy": {func(*cluster.State, *cluster.Report, *cluster.Report, *cluster.Report) {}, nil},
		"the hosts of the standbys differ": {
			func(s *cluster.State, h1, h2, h3 *cluster.Report) {
				h1.Local.HostChecked = true
				h2.Local.Unmet, h3.Local.Unmet = []cluster.HostNeed{changed}, []cluster.HostNeed{file}
				s.Backends[2].Preference.Rank = -cluster.DefaultPriority
			},
			[]string{finding("h2 note=false", "host_differs", changedText), finding("h3 note=true", "host_differs", "the file german.stop of database shop: missing")},
		},
		"all hosts lack a file": {
			func(_ *cluster.State, h1, h2, h3 *cluster.Report) {
				all := []cluster.HostNeed{file}
				h1.Local.Unmet, h2.Local.Unmet, h3.Local.Unmet = all, all, all
				h1.Local.HostChecked, h2.Local.HostChecked, h3.Local.HostChecked = true, true, true
			}, nil,
		},
		"only a standby has been checked": {
			func(_ *cluster.State, _, h2, _ *cluster.Report) {
				h2.Local.Unmet, h2.Local.HostChecked = []cluster.HostNeed{changed}, true
			}, nil,
		},
		"only the primary has been checked": {
			func(_ *cluster.State, h1, _, _ *cluster.Report) {
				h1.Local.Unmet, h1.Local.HostChecked = []cluster.HostNeed{file}, true
			}, nil,
		},
		"all hosts have other collation versions": {
			func(_ *cluster.State, h1, h2, h3 *cluster.Report) {
				all := []cluster.HostNeed{changed, changed, changed, changed}
				all[1].Collation, all[2].Database, all[3].Database = "public.de", "stock", "users"
				h1.Local.Unmet, h2.Local.Unmet, h3.Local.Unmet = all, all, all
			},
			[]string{finding("h1 note=false", "collation_changed", changedText+"; the collation public.de of database shop: version 2.41 instead of 2.36; "+
				"the default collation of database stock: version 2.41 instead of 2.36; and more; "+
				`in database shop run REINDEX DATABASE "shop" and then ALTER DATABASE "shop" REFRESH COLLATION VERSION; ALTER COLLATION public.de REFRESH VERSION`)},
		},
		"only the primary lacks files": {
			func(_ *cluster.State, h1, h2, _ *cluster.Report) {
				h2.Local.HostChecked = true
				h1.Local.Unmet, h1.Local.MissingExtensions = []cluster.HostNeed{file}, []string{"vector"}
			},
			[]string{finding("h1 note=false", "primary_lacks", "the extension vector, the file german.stop of database shop")},
		},
		"the archive has foreign timelines": {
			func(s *cluster.State, h1, h2, _ *cluster.Report) {
				s.Timeline, h1.Local.ForeignTimelines, h2.Local.ForeignTimelines = 1, map[uint32][]byte{2: nil, 3: nil}, map[uint32][]byte{2: nil}
			},
			[]string{finding(" note=false", "foreign_timeline", "3")},
		},
		"the cluster has passed a foreign timeline": {
			func(s *cluster.State, h1, _, _ *cluster.Report) {
				s.Timeline, h1.Local.ForeignTimelines = 3, map[uint32][]byte{2: nil}
			},
			nil,
		},
		"disks are nearly full": {
			func(_ *cluster.State, h1, _, h3 *cluster.Report) {
				h1.Local.WALGivenUp, h3.Local.SpaceUsers = []string{"h2"}, []string{"old data", "old WAL"}
			},
			[]string{finding("h2 note=false", "wal_given_up", "h1"), finding("h3 note=false", "space_held", "old data; old WAL")},
		},
		"one member differs": {
			func(_ *cluster.State, h1, _, _ *cluster.Report) { h1.Compared["pool.size"] = "3" },
			[]string{"members_differ h1 note=true: its configuration differs from that of other members: pool.size is 3, but the default on h2, h3"},
		},
		"HBA rules differ": {
			func(_ *cluster.State, _, h2, _ *cluster.Report) {
				h2.Local.MoreSettings[cluster.ServerRules] = digest("k", "b")
			},
			[]string{"settings_differ h2 note=true: its settings differ from those of the primary: pg_hba.conf is not the same as on h1"},
		},
		"the secret is being rotated": {
			func(_ *cluster.State, _, h2, _ *cluster.Report) {
				h2.Local.MoreSettings[cluster.ServerRules] = digest("n", "a")
			}, nil,
		},
		"a member runs an earlier release": {
			func(_ *cluster.State, _, h2, _ *cluster.Report) { h2.Compared, h2.Local.MoreSettings = nil, nil }, nil,
		},
		"an extension is missing": {
			func(s *cluster.State, h1, h2, h3 *cluster.Report) {
				h1.Local.MissingExtensions, h2.Local.MissingExtensions, h3.Local.MissingExtensions = []string{"old"}, []string{"old", "vector"}, []string{"old", "vector"}
				s.Backends[2].Preference.Rank = -cluster.DefaultPriority
			},
			[]string{
				"extension_missing h2 note=false: " + kindOf("extension_missing").text("vector"),
				"extension_missing h3 note=true: " + kindOf("extension_missing").text("vector"),
			},
		},
	} {
		s := Snapshot{Now: time.Now(), State: &cluster.State{Primary: "h1"}, Reports: cluster.Reports{}}
		reports := make([]cluster.Report, 3)
		for i, host := range []string{"h1", "h2", "h3"} {
			role := map[bool]cluster.Role{true: cluster.RolePrimary, false: cluster.RoleStandby}[i == 0]
			s.State.Backends = append(s.State.Backends, cluster.Backend{Name: host, Agent: host, Status: cluster.StatusUp, Role: role})
			reports[i] = cluster.Report{Member: host, Compared: cluster.Values{"hold.drain": "5s"}, Local: &cluster.Local{
				Backend: host, Settings: map[string]string{}, MoreSettings: cluster.Values{cluster.ServerRules: digest("k", "a")},
			}}
		}
		test.change(s.State, &reports[0], &reports[1], &reports[2])
		for _, r := range reports {
			s.Reports[r.Member] = cluster.Reported{Report: r, At: s.Now}
		}
		var got []string
		for _, f := range Find(s) {
			got = append(got, fmt.Sprintf("%s %s note=%t: %s", f.Kind, f.Backend+f.Member, f.Note, f.Text))
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: found %q, want %q", name, got, test.want)
		}
	}
}
