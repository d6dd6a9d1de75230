package pcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// absentHeader is the response header that lists the members missing from an ?all=1 response. Its value is a
// JSON object that maps each member to the reason.
const absentHeader = "Pgproxy-Absent"

// Partial is the error that accompanies a cluster-wide result from which some members are missing.
type Partial struct {
	Absent map[string]string // reason for the absence, by member name
	Alone  bool              // always false, because every supported release queries the other members
}

func (p *Partial) Error() string {
	var all []string
	for _, member := range slices.Sorted(maps.Keys(p.Absent)) {
		all = append(all, member+" ("+p.Absent[member]+")")
	}
	return "the list is incomplete, because these members are missing: " + strings.Join(all, ", ")
}

// parsePartial returns the Partial for the header of an ?all=1 response, or nil if the response covers all
// members.
func parsePartial(h http.Header) *Partial {
	p := &Partial{}
	if json.Unmarshal([]byte(h.Get(absentHeader)), &p.Absent) != nil || len(p.Absent) == 0 {
		return nil
	}
	return p
}

// errOldRelease means that another member does not know a forwarded request.
var errOldRelease = errors.New("the member runs an earlier release")

// otherMembers returns the other members that serve clients, by name. The map value is nil if the member can
// be queried, and otherwise the reason why it cannot.
func (d *Deps) otherMembers(ctx context.Context) map[string]error {
	reports, reportsErr := d.reports(ctx)
	all := make(map[string]error)
	for _, m := range d.Watchdog().Members {
		r, reported := reports[m.Name]
		switch {
		case m.Name == d.Member || m.Witness || r.Witness || m.State == stateNotMember:
		case reportsErr != nil:
			all[m.Name] = errors.New("the leader does not respond")
		case !reported:
			all[m.Name] = errors.New("the member has not reported to the leader recently")
		default:
			all[m.Name] = nil
		}
	}
	return all
}

// gather sends the query named verb to all other members that serve clients, concurrently. found has the
// results by member, and absent has the reason for each member that could not be queried.
func gather[T any](ctx context.Context, d *Deps, verb string) (found map[string][]T, absent map[string]string) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	found, absent = make(map[string][]T), make(map[string]string)
	var mu sync.Mutex
	var asked sync.WaitGroup
	for member, why := range d.otherMembers(ctx) {
		asked.Go(func() {
			var theirs []T
			if why == nil {
				why = d.callMember(ctx, member, verb, nil, &theirs)
			}
			mu.Lock()
			defer mu.Unlock()
			if found[member] = theirs; why != nil {
				absent[member] = oneLine(why.Error())
			}
		})
	}
	asked.Wait()
	return found, absent
}

// unknownVerb returns the error for a forwarded request that this member cannot handle. Its text must not change,
// because the members of all releases recognize it.
func unknownVerb(verb string) error { return fmt.Errorf("unknown request %q", verb) }

// callMember forwards a request to another member and decodes the response into result. It returns
// errOldRelease if the member's release does not have the request.
func (d *Deps) callMember(ctx context.Context, member, verb string, payload, result any) error {
	data, err := json.Marshal(payload)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	if data, err = d.Operate(ctx, member, verb, data); err != nil {
		// This error has no code. Its text follows the name of the member.
		if strings.HasSuffix(err.Error(), unknownVerb(verb).Error()) {
			return errOldRelease
		}
		return err
	}
	if err := json.Unmarshal(data, result); err != nil {
		return fmt.Errorf("invalid response from %s: %w", member, err)
	}
	return nil
}

// setAbsentHeader lists the members that are missing from the response in absentHeader.
func (a *response) setAbsentHeader(absent map[string]string) error {
	data, err := json.Marshal(absent)
	if err != nil {
		return fmt.Errorf("encode response: %w", err)
	}
	a.w.Header().Set(absentHeader, string(data))
	return nil
}

// askAgent returns the result of local on the given member, to which it forwards verb if that is another one.
func askAgent[T any](ctx context.Context, d *Deps, member, verb string, local func(context.Context) (T, error), limit time.Duration) (result T, err error) {
	if local == nil {
		return result, errOldRelease
	}
	if member != d.Member {
		limit += time.Second
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if member == d.Member {
		return local(ctx)
	}
	err = d.callMember(ctx, member, verb, nil, &result)
	return result, err
}

// answerWith handles a request that askAgent has forwarded. local may be nil.
func answerWith[T any](verb string, local func(context.Context) (T, error), limit time.Duration) (json.RawMessage, error) {
	if local == nil {
		return nil, unknownVerb(verb)
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	result, err := local(ctx)
	if err != nil {
		return nil, err
	}
	return json.Marshal(result)
}

// Answer handles an operator request that another member has forwarded. The result covers only this member.
func Answer(deps *Deps, verb string, payload json.RawMessage) (json.RawMessage, error) {
	var answer any
	switch verb {
	case "sessions":
		answer = deps.Sessions()
	case "pools":
		answer = deps.Pools()
	case "routing":
		answer = deps.routing()
	case "blockers":
		ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
		defer cancel()
		answer = deps.Blockers(ctx)
	case "drain":
		var address string
		if err := json.Unmarshal(payload, &address); err != nil {
			return nil, fmt.Errorf("the request is malformed: %w", err)
		}
		if deps.DrainAddress != nil {
			deps.DrainAddress(context.Background(), address)
		}
	case checkRestartVerb:
		return answerWith(verb, deps.CheckRestart, commandTimeout)
	case rehearseVerb:
		var request cluster.UpgradeRequest
		if err := json.Unmarshal(payload, &request); err != nil {
			return nil, fmt.Errorf("the request is malformed: %w", err)
		}
		answer = deps.rehearse(request)
	case checkpointsVerb:
		if deps.Checkpoints == nil {
			return nil, unknownVerb(verb)
		}
		answer = deps.checkpoints(context.Background())
	case reportVerb:
		return answerWith(verb, deps.BugReport, reportTimeout)
	case slotsVerb:
		return answerWith(verb, deps.LogicalSlots, reportTimeout)
	case unloggedVerb:
		return answerWith(verb, deps.UnloggedTables, unloggedTimeout)
	case defectsVerb:
		return answerWith(verb, deps.Defects, defectsTimeout)
	case describeRestartVerb:
		return answerWith(verb, deps.DescribeRestart, commandTimeout)
	case reinstalledVerb:
		if deps.Reinstalled != nil {
			answer = deps.Reinstalled()
		}
	case describeVerb:
		if deps.Describe == nil {
			return nil, unknownVerb(verb)
		}
		answer, _ = deps.DescribeMember(context.Background(), deps.Member) // only a request to another member can fail
	case checkSharedVerb, trySharedVerb, parseSharedVerb:
		verdict, err := deps.answerShared(verb, payload)
		if err != nil {
			return nil, err
		}
		answer = verdict
	case "kill":
		var o killRequest
		if err := json.Unmarshal(payload, &o); err != nil {
			return nil, fmt.Errorf("the request is malformed: %w", err)
		}
		who, err := deps.kill(o.Session)
		if err != nil {
			return nil, err
		}
		deps.Logger.Info("operator command completed", "part", "pcp", "verb", verb, "by", o.By, "result", who+" was terminated")
		answer = who
	default:
		return nil, unknownVerb(verb)
	}
	data, err := json.Marshal(answer)
	if err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}
	return data, nil
}
