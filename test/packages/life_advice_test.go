package packages

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
)

// A limit is a refusal or a lasting note that the manual lists.
type limit struct {
	applies func(draw) bool
	message string // part of a refusal, or of a note's "kind: text"

	page, heading, words string // the manual has words under this heading
}

func having(value string) func(draw) bool { return func(d draw) bool { return d.has(value) } }

var refusals = []limit{
	{having("mount-point"), "it is a mount point; pgproxy recover", "administration.md", "Rebuild a server", "or if the data directory is a mount point"},
	{having("two-hosts"), "to give up those commits", "two-hosts.md", "Taking over", "requires `--accept-loss`"},
	{having("mount-point"), "is a mount point", "upgrades.md", "Installations that are refused", "that is a mount point"},
	{having("two-hosts"), "add a host or a witness", "upgrades.md", "Installations that are refused", "at least three members"},
	{having("debian-13"), "unrecognized parameter", "upgrades.md", "PostgreSQL major upgrade", "may not understand your schema"},
}

var lastingNotes = []limit{
	{having("two-hosts"), "host_needed: ", "two-hosts.md", "Choices for two hosts", "notes which host's loss would stop writes"},
	{having("mount-point"), "--in-place", "existing-server.md", "Existing standbys and directories", "`pgproxy status` has a note"},
}

// listed reports whether one of the limits explains a message for the drawn server.
func (l *life) listed(limits []limit, message string) bool {
	l.t.Helper()
	for _, known := range limits {
		if known.applies(l.draw) && strings.Contains(message, known.message) {
			section(l.t, known.page, known.heading, known.words)
			return true
		}
	}
	return false
}

// advice matches a command that a message advises. Its arguments are options and names of hosts.
var advice = regexp.MustCompile(`pgproxy (restart|recover|takeover)( --[a-z-]+| h\d)*`)

// command runs a command of pgproxy on a host, and then the command that its output advises, if any. It returns the last
// command's output, and false if that was refused. A refusal must change nothing, and the manual must list it.
func (l *life) command(name, line string) (output string, done bool) {
	l.t.Helper()
	before := l.fingerprint()
	out, err := l.hosts[name].tryFor(upgradePatience, "", l.script(line))
	if err != nil {
		if !l.listed(refusals, out) {
			l.t.Fatalf("%s: %s\n%s%v", name, line, out, err)
		}
		if now := l.fingerprint(); now != before {
			l.t.Fatalf("%s was refused, but has changed\n%sto\n%s", line, before, now)
		}
		l.t.Logf("%s was refused: %s", line, out)
	}
	// The output of a command may name the command itself.
	for _, advised := range advice.FindAllString(out, -1) {
		if !strings.Contains(line, advised) {
			l.t.Logf("following the advice: %s", advised)
			return l.command(name, advised+" --yes")
		}
	}
	return out, err == nil
}

func (l *life) fingerprint() (all string) {
	for _, name := range l.names() {
		all += name + ":\n" + l.sh(name, "fingerprint")
	}
	return all
}

// repair matches the statements that collation_changed advises.
var repair = regexp.MustCompile(`in database (\S+) run (REINDEX .*) and then (ALTER .*)`)

// followStatus does what a problem advises, if the manual lists its kind as an effect of the step. It does that once for
// each text, so a problem that outlasts its advice fails the life.
func (l *life) followStatus(f clusterstatus.Finding, primary string) (err error) {
	if primary == "" || !slices.Contains(l.want.effects, f.Kind) || slices.Contains(l.want.effects, f.Reason) {
		return nil
	}
	l.want.effects = append(l.want.effects, f.Reason)
	l.t.Logf("following the advice: %s", f.Reason)
	switch statements := repair.FindStringSubmatch(f.Reason); {
	case f.Kind == "archive_hole":
		l.sh(primary, "take_backup")
	case f.Kind == "server_in_unit":
		l.sh(primary, advice.FindString(f.Reason)+" --yes")
	case statements != nil:
		l.hosts[primary].runWithInput(statements[2]+";\n"+statements[3], "pgproxy server psql -v ON_ERROR_STOP=1 -d "+statements[1])
	default:
		err = errors.New("the text has no advice that the test can follow")
	}
	return err
}
