package scenario

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// interrupted is part of the message with which PostgreSQL starts after a crash, a rewind or a base backup.
const interrupted = "was interrupted"

// damageLine matches that message, and the lines with which an agent begins a rebuild, a rewind or a demotion.
var damageLine = regexp.MustCompile(`LOG:  database system (?:shutdown )?(` + interrupted + `)|msg="(rebuild|rewind|fence)\b`)

// damageLines returns the matching lines in the logs of each server's host. A round compares lines and not offsets,
// because some faults delete or restore a log.
func (r *Run) damageLines() (map[*rig.Host][]string, error) {
	all := map[*rig.Host][]string{}
	for _, h := range r.Servers() {
		for _, path := range h.Logs() {
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, fmt.Errorf("read log of %s: %w", h.Name, err)
			}
			for line := range strings.Lines(string(text)) {
				if damageLine.MatchString(line) {
					all[h] = append(all[h], strings.TrimSpace(line))
				}
			}
		}
	}
	return all, nil
}

// checkDamage checks rule 21. before is the result of damageLines at the start of the round.
func (r *Run) checkDamage(before map[*rig.Host][]string, injections []injection) error {
	after, err := r.damageLines()
	if err != nil || r.operator != nil && r.operator.acceptedLoss {
		return err
	}
	return each(r.Servers(), func(h *rig.Host) error {
		lines := slices.DeleteFunc(after[h], func(line string) bool { return slices.Contains(before[h], line) })
		return damageJustified(h, r.Primary, lines, injections)
	})
}

// damageJustified returns an error for each crash recovery or rebuild in the log lines of h that no injection explains.
func damageJustified(h, primary *rig.Host, lines []string, injections []injection) (err error) {
	if slices.ContainsFunc(injections, func(s injection) bool { return s.mayDamage(h, primary, len(injections) > 1) }) {
		return nil
	}
	found := map[string]string{}
	for _, line := range slices.Backward(lines) {
		m := damageLine.FindStringSubmatch(line)
		found[m[1]+m[2]] = line
	}
	// A demotion does not wait for a clean shutdown (S7), and a failover rewinds a standby that is ahead of the new primary.
	demoted := found["fence"] != "" && slices.ContainsFunc(injections, injection.isFault)
	rewound := found["rewind"] != "" && slices.ContainsFunc(injections, func(s injection) bool { return s.mayReplace == primary.Name })
	if line := found[interrupted]; line != "" && !demoted && !rewound {
		err = fmt.Errorf("rule 21: the server of %s started without a clean shutdown: %s", h.Name, line)
	}
	if line := found["rebuild"]; line != "" {
		err = errors.Join(err, fmt.Errorf("rule 21: the server of %s was rebuilt: %s", h.Name, line))
	}
	return err
}

// isFault reports whether s breaks a component, unlike a command, load or routine work.
func (s injection) isFault() bool {
	return !slices.Contains([]string{"operator", "load", workPart}, s.part)
}

// mayDamage reports whether s justifies a crash recovery or a rebuild on h. If s is combined with another injection,
// it can strike its hosts in the middle of a promotion.
func (s injection) mayDamage(h, primary *rig.Host, combined bool) bool {
	return slices.Contains(s.damages, h) || s.mayReplace == h.Name && (s.part != "network" || h == primary) ||
		combined && s.isFault() && (s.host == h || s.peer == h)
}
