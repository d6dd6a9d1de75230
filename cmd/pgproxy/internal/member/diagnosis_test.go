package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/cli"
)

// situation is what the member h1 knows about a cluster with the primary h1 and the standby h2.
type situation struct {
	deps       pcp.Deps
	state      cluster.State
	h1, h2     cluster.Report
	probe      cluster.Observation // probe of h2
	membership pcp.WatchdogStatus
}

// provoke has a change of a healthy situation for each kind that needs more than an entry in State.Problems. Texts
// that must stay private contain mark.
var provoke = map[string]func(*situation){
	"not_replaced": func(s *situation) {
		s.state.Backends[0].Status = cluster.StatusDown
		s.state.Problems = []cluster.Problem{{Kind: cluster.ProblemNotReplaced, Backend: "h1", Detail: mark}}
	},
	"file_faulty": func(s *situation) {
		s.h2.Differs = cluster.DiffersByFault + mark
		s.state.Problems = []cluster.Problem{{Kind: cluster.ProblemFileFaulty, Member: "h2", Detail: mark}}
	},
	"address_unavailable": func(s *situation) { s.state.Addresses = []cluster.Address{{Address: "10.0.0.9/24"}} },
	"cannot_serve":        func(s *situation) { s.h2.Fault = mark },
	"patroni":             func(s *situation) { s.h2.Patroni = &cluster.PatroniReport{Trouble: mark} },
	"patroni_paused":      func(s *situation) { s.h2.Patroni = &cluster.PatroniReport{Paused: true} },
	"no_primary":          func(s *situation) { s.state.Primary, s.state.Backends[0].Role = "", cluster.RoleStandby },
	"standby_cluster": func(s *situation) {
		s.state.Primary, s.state.Backends[0].Role = "", cluster.RoleStandby
		s.deps.StandbyCluster = func() bool { return true }
	},
	"operation_late":    func(s *situation) { s.state.Operation = &cluster.Operation{Kind: cluster.Switchover, Old: "h1"} },
	"two_hosts_unready": func(s *situation) { s.deps.FenceError = func() string { return mark } },
	"keys_differ": func(s *situation) {
		s.h1.Keys, s.h2.Keys = map[string]string{"watchdog.lease": "1s"}, map[string]string{"watchdog.lease": "3s"}
	},
	"site_unprotected": func(s *situation) {
		s.deps.Managed, s.state.Sites = true, map[string]string{"h1": "east", "h2": "east", "w": "west"}
		s.state.Guarantee = &cluster.Guarantee{Rule: cluster.SyncRule{OtherSite: true}, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}}
	},
	"site_spelling": func(s *situation) {
		s.state.Sites = map[string]string{"h1": "east", "h2": "East", "w": "west"}
	},
	"address_far": func(s *situation) {
		s.state.Sites = map[string]string{"h1": "east", "h2": "west", "w": "north"}
		s.state.Addresses = []cluster.Address{{Address: "10.0.0.9/24", Holder: "h2"}}
		s.h1.Links = []cluster.Link{{Address: "10.0.0.9/24"}}
	},
	"site_majority": func(s *situation) {
		s.deps.Managed, s.state.Sites = true, map[string]string{"h1": "east", "h2": "west", "w": "west"}
		s.membership.Members = append(s.membership.Members, pcp.MemberStatus{Name: "w", State: "follower"})
	},
	"sites_too_small":           func(s *situation) { s.state.Sites = map[string]string{"h1": "east", "h2": "west"} },
	"site_missing":              func(s *situation) { s.h1.Site = "east" },
	"synchronous_not_in_effect": func(s *situation) { s.deps.Synchronous = func() bool { return true } },
	"member_lost":               func(s *situation) { s.membership.Members[1].State = "lost" },
	"agent":                     func(s *situation) { s.h2.Local.Trouble = mark },
	"not_ready": func(s *situation) {
		s.h2.Local.Readiness = &cluster.Readiness{Defects: []cluster.Defect{{Blocks: cluster.CanStart, Text: mark, Advice: mark}}}
	},
	"member_silent": func(s *situation) {
		s.membership.Members[1].State, s.membership.Members[1].Tolerated = "lost", true
	},
	"reports_missing": func(s *situation) {
		s.deps.Reports = func(context.Context) (map[string]cluster.Reported, error) { return nil, errors.New(mark) }
	},
	"commits_would_wait": func(s *situation) {
		s.state.Backends[1].Status = cluster.StatusDown
		s.state.Guarantee = &cluster.Guarantee{Rule: cluster.SyncRule{Strict: true}, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}}
	},
	"server_full": func(s *situation) {
		since := time.Now()
		s.deps.RefusedClients = func() (int, time.Time) { return 2, since }
	},
	"databases_unwatched": func(s *situation) { s.h2.Unwatched = 3 },
	"often_silent": func(s *situation) {
		for i := range cluster.FrequentSilences {
			s.state.Silences = append(s.state.Silences, cluster.Silence{Member: "h2", At: time.Now().Add(time.Duration(i-60) * time.Second)})
		}
	},
	"node_down": func(s *situation) {
		s.state.Backends[1].Status, s.probe = cluster.StatusDown, cluster.Observation{}
		s.state.Events = []cluster.Event{{Kind: cluster.EventNodeDown, Backend: "h2", Reason: mark}}
	},
	"node_quarantined": func(s *situation) { s.probe = cluster.Observation{At: time.Now(), Err: errors.New(mark)} },
	"no_carrier":       func(s *situation) { s.h2.Interfaces = []cluster.InterfaceFault{{Interface: "eth0", For: time.Hour}} },
	"no_interface": func(s *situation) {
		s.h2.AddressFaults = []cluster.AddressFault{{Kind: diagnosis.NoInterface, Detail: "there is no interface eth0", For: time.Hour}}
	},
	"gateway_unreachable": func(s *situation) {
		s.h2.Interfaces = []cluster.InterfaceFault{{Interface: "eth0", Gateways: "10.0.0.1", For: time.Hour}}
	},
	"address_unconfirmed": func(s *situation) {
		s.state.Addresses, s.h2.Links = []cluster.Address{{Address: "10.0.0.9/24", Holder: "h2"}}, []cluster.Link{{Address: "10.0.0.9/24", Held: true}}
		s.h1.NeverReached = []cluster.Unreached{{Address: "10.0.0.9/24", Holder: "h2", For: time.Hour}}
	},
	"name_unresolved": func(s *situation) {
		s.h2.AddressFaults = []cluster.AddressFault{{Kind: cluster.NameUnresolved, Detail: mark, For: time.Hour}}
	},
	"address_unrouted": func(s *situation) {
		s.membership.AddressFaults = []cluster.AddressFault{{Kind: cluster.AddressUnrouted, Detail: "10.0.0.9/24", For: time.Hour}}
	},
	"address_detour": func(s *situation) {
		s.h2.AddressFaults = []cluster.AddressFault{{Kind: cluster.AddressDetour, Detail: "10.0.0.9/24", For: time.Hour}}
	},
	"results_differ": func(s *situation) { s.probe.Incompatible, s.probe.DiffersSince = mark, time.Now().Add(-time.Minute) },
	"standby_lags": func(s *situation) {
		lagging := map[string]time.Time{"h2": time.Now()}
		s.deps.Lagging = func() map[string]time.Time { return lagging }
	},
	"link_down": func(s *situation) {
		s.h2.MemberLinks = []cluster.MemberLink{{To: "h1", Address: "10.0.0.11:9000", State: cluster.LinkDown, For: time.Hour}}
	},
	"connections_blocked":  blockLink(cluster.RejectedConnection),
	"large_packets_lost":   blockLink(cluster.LargePackets),
	"no_free_ports":        blockLink(cluster.LocalPorts),
	"few_descriptors":      func(s *situation) { s.h2.NoDescriptors = time.Hour },
	"members_not_admitted": func(s *situation) { s.h2.HBAFault = mark },
	"earlier_init":         func(s *situation) { s.h2.EarlierSetUp = mark },
	"open_access": func(s *situation) {
		s.state.Shared = &cluster.Shared{Revision: 1, Values: map[string]string{cluster.StatusNetworks: cluster.Everywhere}}
	},
	"wrong_boot":   func(s *situation) { s.h2.BootFault = mark },
	"hook_failing": func(s *situation) { s.h2.FailingHooks = mark },
	"certificate_rejected": func(s *situation) {
		s.h2.Certificates = []cluster.CertificateFault{{Backend: "h1", Rejected: true, Text: mark}}
	},
	"loop_stalled":    func(s *situation) { s.h2.LoopStall = time.Second },
	"configuration":   func(s *situation) { s.h2.Differs = mark },
	"host_needed":     func(s *situation) { s.membership.Indispensable = []string{"h1"} },
	"fence_slow":      func(s *situation) { s.membership.SlowDevices = []string{"the fence device of h2 may need 9s"} },
	"settings_differ": func(s *situation) { s.h2.Local.Settings["work_mem"] = mark },
	"members_differ": func(s *situation) {
		s.h1.Compared, s.h2.Compared = cluster.Values{}, cluster.Values{"auth.database": mark}
	},
	"setting_rejected": func(s *situation) {
		s.h2.Local.Shared.Rejected = []cluster.Rejection{{Settings: []string{mark}, Step: cluster.RejectedStart}}
	},
	"slot_lost": func(s *situation) { s.state.Logical = &cluster.Logical{Lost: []cluster.LostSlot{{Name: "cdc"}}} },
	"foreign_timeline": func(s *situation) {
		s.h1.Local.ForeignTimelines = map[uint32][]byte{s.state.Timeline + 1: []byte(mark)}
	},
	"slot_unprotected": func(s *situation) {
		s.state.Timeline, s.state.Logical = 1, &cluster.Logical{Slots: []cluster.LogicalSlot{{Name: "cdc", Protected: true}}}
		s.h1.Local.Logical = &cluster.LogicalReport{Timeline: 1, Slots: []cluster.SlotState{{Name: "cdc", Database: mark, Plugin: mark, Consumer: mark}}}
	},
	"delayed_feedback": func(s *situation) {
		s.h1.Local.MoreSettings = cluster.Values{"hot_standby_feedback": "on"}
		s.h2.Local.MoreSettings, s.h2.Local.Delayed = s.h1.Local.MoreSettings, true
	},
	"server_in_unit": func(s *situation) { s.h1.ServerUnit = "postgresql.service" },
	"restart_unfinished": func(s *situation) {
		s.state.Restart, s.h1.RestartRun = &cluster.Restart{ID: 1, Since: time.Now(), Due: []string{"h2"}}, 1
	},
	"libraries_outdated": func(s *situation) { s.h2.Local.OldLibraries = []string{mark} },
	"server_outdated": func(s *situation) {
		s.deps.Managed, s.h2.Local.Server, s.h2.Local.Update = true, cluster.ServerStandby, &cluster.Update{Fault: mark}
	},
	"recovery_signal": func(s *situation) { s.h1.Local.SignalFile = mark },
	"restore":         func(s *situation) { s.state.Restore = &cluster.Restore{Backend: "h1"} },
	"crash_recovery": func(s *situation) {
		s.h1.Local.Server, s.h1.Local.Work.Kind = cluster.ServerStarting, cluster.WorkCrashRecovery
	},
	"replay_slow": func(s *situation) {
		s.deps.Managed, s.state.Timeline, s.h2.Local.SlowReplayFor = true, 1, time.Hour
		s.h2.Local.Server, s.h2.Local.SystemID, s.h2.Local.Timeline, s.h2.Local.ReplayTime = cluster.ServerStandby, s.state.SystemID, 1, time.Hour
	},
	"work_stalled": func(s *situation) { s.h2.Local.Work = cluster.Work{Kind: cluster.WorkShutdown, Idle: time.Hour} },
	"vacuum_held":  func(s *situation) { s.h1.Local.VacuumHeld = []cluster.VacuumHold{{Backend: "h2", Failed: mark}} },
	"wal_given_up": func(s *situation) { s.h1.Local.WALGivenUp = []string{"h2"} },
	"space_held":   func(s *situation) { s.h2.Local.SpaceUsers = []string{mark} },
	"collation_changed": func(s *situation) {
		s.h1.Local.Unmet = []cluster.HostNeed{{Database: mark, Recorded: "2.28", Actual: "2.36"}}
	},
	"primary_lacks": func(s *situation) { s.h1.Local.MissingExtensions, s.h2.Local.HostChecked = []string{mark}, true },
	"host_differs": func(s *situation) {
		s.h2.Local.Unmet, s.h1.Local.HostChecked = []cluster.HostNeed{{Database: mark, Missing: true}}, true
	},
	"extension_missing": func(s *situation) { s.h2.Local.MissingExtensions = []string{mark} },
	"no_wal_positions":  func(s *situation) { s.probe.NoPositions = mark },
}

// provokedDeps returns a member whose cluster has a finding of the given kind. A Reminder is overdue.
func provokedDeps(t *testing.T, kind string) pcp.Deps {
	report := func(name string) cluster.Report {
		return cluster.Report{Member: name, Up: time.Hour, Local: &cluster.Local{Backend: name, Settings: map[string]string{}}}
	}
	s := situation{
		state: cluster.State{Epoch: 1, Format: cluster.Format, Primary: "h1", Backends: []cluster.Backend{
			{Name: "h1", Agent: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary},
			{Name: "h2", Agent: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby},
		}},
		h1: report("h1"), h2: report("h2"), probe: cluster.Observation{At: time.Now(), Alive: true, Ready: true},
		membership: pcp.WatchdogStatus{Leader: "h1", Quorum: true, Members: []pcp.MemberStatus{{Name: "h1", State: "leader"}, {Name: "h2", State: "follower"}}},
	}
	s.deps = pcp.Deps{
		Member: "h1", Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
		Reports: func(context.Context) (map[string]cluster.Reported, error) {
			at := time.Now().Add(time.Minute) // no report becomes stale on a slow machine
			return map[string]cluster.Reported{"h1": {Report: s.h1, At: at}, "h2": {Report: s.h2, At: at}}, nil
		},
		Watchdog:     func() pcp.WatchdogStatus { return s.membership },
		LeaseEnd:     func() time.Time { return time.Now().Add(time.Hour) },
		Observations: func() map[string]cluster.Observation { return map[string]cluster.Observation{"h2": s.probe} },
		Operate: func(context.Context, string, string, json.RawMessage) (json.RawMessage, error) {
			return nil, errors.New("no route")
		},
	}
	var recorded cluster.ProblemKind
	if change := provoke[kind]; change != nil {
		change(&s)
	} else if recorded.UnmarshalText([]byte(kind)) == nil {
		s.state.Problems = []cluster.Problem{{Kind: recorded, Backend: "h2", Detail: "role " + mark}} // mark alone is a valid name
	} else {
		t.Fatalf("provoke has no entry for %s", kind)
	}
	s.deps.Cluster = clustertest.NewLog(s.state)
	return s.deps
}

// TestEveryKindInEveryOutput provokes each kind. A problem must be in all outputs, and a note only in status, on the
// page and in the metrics. No private text may appear without authentication.
func TestEveryKindInEveryOutput(t *testing.T) {
	// These kinds have no line of their own in status and on the page. The line of another kind has their detail.
	shownAs := map[string]string{"not_replaced": "node_down", "file_faulty": "configuration"}
	for _, k := range diagnosis.Kinds {
		t.Run(k.Name, func(t *testing.T) {
			deps, isProblem := provokedDeps(t, k.Name), k.Severity != diagnosis.Note
			find := func(d pcp.Deps, kind string) pcp.Problem {
				all := d.Status(t.Context()).Problems
				i := slices.IndexFunc(all, func(p pcp.Problem) bool { return p.Kind == kind })
				if i < 0 || all[i].Note == isProblem {
					t.Fatalf("found %+v, want %s with Note %t", all, kind, !isProblem)
				}
				return all[i]
			}
			p, line := find(deps.Public(), k.Name), cmp.Or(shownAs[k.Name], k.Name)

			outputs := statusOutputs(t, deps)
			for name, output := range outputs {
				if at := strings.Index(output, mark); at >= 0 {
					t.Errorf("%s shows ...%s", name, output[max(0, at-150):at+len(mark)])
				}
			}
			outputs["status"] = statusCommandOutput(t, deps)
			notices, err := currentProblems(t.Context(), &deps)
			if err != nil {
				t.Fatal(err)
			}
			for _, n := range notices {
				outputs["on_event"] += fmt.Sprintf("%s: %s\n", n.Problem, n.Reason)
			}

			value, inStatus, onPage, inSummary := 0, find(deps, line).Text, find(deps.Public(), line).Text, p.Text
			if isProblem {
				value = 1
			}
			switch k.Name { // these outputs have a wording of their own
			case "no_primary":
				inSummary = "no primary"
			case "member_lost":
				inStatus, onPage = "member h2 is lost", "member h2 is lost"
			}
			for _, want := range []struct {
				output, text string
				present      bool
			}{
				{"status", inStatus + "\n", true},
				{"/", html.EscapeString(onPage), true},
				{"/metrics", fmt.Sprintf("pgproxy_problem{backend=%q,kind=%q,member=%q} %d\n", p.Node, k.Name, p.Member, value), true},
				{"/readyz", ": " + p.Text + "\n", isProblem},
				{"systemd", inSummary, isProblem},
				{"on_event", k.Name + ": " + find(deps, k.Name).Text + "\n", isProblem},
			} {
				if got := strings.Contains(outputs[want.output], want.text); got != want.present {
					t.Errorf("%s contains %q: %t, want %t:\n%.1000s", want.output, want.text, got, want.present, outputs[want.output])
				}
			}
		})
	}
}

// statusCommandOutput returns the output of pgproxy status, as read from the operator API.
func statusCommandOutput(t *testing.T, deps pcp.Deps) string {
	t.Helper()
	server, err := pcp.New(pcp.Config{}, deps)
	if err != nil {
		t.Fatal(err)
	}
	status, err := cli.ReadStatus(t.Context(), server.Local("anna"))
	if err != nil {
		t.Fatal(err)
	}
	return status.Text(time.Now())
}

func blockLink(of cluster.Traffic) func(*situation) {
	return func(s *situation) {
		s.h2.MemberLinks = []cluster.MemberLink{{To: "h1", Address: "10.0.0.11:9000", State: cluster.LinkUp, Blockage: cluster.Blockage{Of: of, For: time.Hour}}}
	}
}
