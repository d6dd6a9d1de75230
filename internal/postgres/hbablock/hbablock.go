// Package hbablock edits pgproxy's marked block in a server's pg_hba.conf.
//
// pgproxy init writes the block, and pgproxy join copies it. The block has one line for each address of a member,
// through which the members log in for their clients. The agent keeps these lines current. It derives them from a
// template in the block, and changes no other line:
//
//	# BEGIN pgproxy
//	host replication repl 10.77.0.0/24 scram-sha-256
//	# for each member: host all all ADDRESS scram-sha-256
//	host all all 10.77.0.11/32 scram-sha-256  # member
//	# END pgproxy
package hbablock

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

const (
	begin          = "# BEGIN pgproxy"
	end            = "# END pgproxy"
	explanation    = `# pgproxy rewrites the lines that end with "# member" when a host joins or leaves. It keeps all others.`
	templatePrefix = "# for each member: "
	memberSuffix   = "# member"
	// earlierSuffix ends the lines that pgproxy init wrote before there was a block.
	earlierSuffix = "# pgproxy init"
)

// Address stands for a member's address in a template.
const Address = "ADDRESS"

// New returns a block. The lines for the given addresses follow the rules in before, and precede those in after.
func New(before []string, template string, addresses, after []string) string {
	lines := slices.Concat([]string{begin, explanation}, before, []string{templatePrefix + template}, memberLines(template, addresses), after, []string{end})
	return strings.Join(lines, "\n") + "\n"
}

const example = templatePrefix + "host all all " + Address + " scram-sha-256"

// validTemplate matches the templates whose lines every server accepts. The server would not start with an invalid line.
var validTemplate = regexp.MustCompile(`^(host(ssl|nossl)?` + templateFields + `|hostssl` + templateFields + ` clientcert=verify-(ca|full))$`)

const templateFields = ` \w+(,\w+)* \+?\w+(,\+?\w+)* ` + Address + ` (scram-sha-256|md5|password|trust|reject)`

var hostName = regexp.MustCompile(`^\w[\w.-]*$`)

// memberLines returns the sorted lines for addresses, each of which is an IP address, a network or a host name. It
// skips anything else, such as the directory of a Unix socket.
func memberLines(template string, addresses []string) (lines []string) {
	for _, address := range addresses {
		if ip, err := netip.ParseAddr(address); err == nil {
			ip = ip.Unmap().WithZone("")
			address = netip.PrefixFrom(ip, ip.BitLen()).String()
		} else if hostName.MatchString(address) {
			address = `"` + address + `"` // A host may have the name of a keyword, such as all.
		} else if _, err := netip.ParsePrefix(address); err != nil {
			continue
		}
		lines = append(lines, strings.Replace(template, Address, address, 1)+"  "+memberSuffix)
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// Cut splits the text of a file around its block. block is empty, and before is the whole text, if there is none.
func Cut(text string) (before, block, after string, err error) {
	var marks []string
	from, to, offset := 0, 0, 0
	for line := range strings.Lines(text) {
		switch mark := strings.TrimSpace(line); mark {
		case begin:
			marks, from = append(marks, mark), offset
		case end:
			marks, to = append(marks, mark), offset+len(line)
		}
		offset += len(line)
	}
	switch {
	case len(marks) == 0:
		return text, "", "", nil
	case !slices.Equal(marks, []string{begin, end}):
		return text, "", "", fmt.Errorf("want one line %q, and after it one line %q", begin, end)
	}
	return text[:from], text[from:to], text[to:], nil
}

// WithMembers returns text with the lines for the given addresses in its block. It does not change a text without a
// block.
func WithMembers(text string, addresses []string) (string, error) {
	before, block, after, err := Cut(text)
	if err != nil || block == "" {
		return text, err
	}
	var b strings.Builder
	templates := 0
	for line := range strings.Lines(block) {
		if strings.HasSuffix(strings.TrimSpace(line), memberSuffix) {
			continue
		}
		b.WriteString(line)
		if template, ok := strings.CutPrefix(strings.TrimSpace(line), templatePrefix); ok {
			if template = strings.Join(strings.Fields(template), " "); !validTemplate.MatchString(template) {
				return text, fmt.Errorf("the line %q is invalid; want one such as %q", templatePrefix+"...", example)
			}
			templates++
			for _, member := range memberLines(template, addresses) {
				b.WriteString(member + "\n")
			}
		}
	}
	if templates == 0 {
		return text, fmt.Errorf("pgproxy's block lacks a line such as %q", example)
	}
	return before + b.String() + after, nil
}

// Update applies WithMembers to the file at path, and keeps its mode. If the file has to change, Update first calls
// announce. A file that is missing or unreadable has no block. Calls for the same file must not overlap.
func Update(path string, addresses []string, announce func()) (hasBlock bool, err error) {
	old, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	if err != nil {
		return false, nil
	}
	next, err := WithMembers(string(old), addresses)
	if err == nil && next != string(old) {
		err = replace(path, old, next, announce)
	}
	_, block, _, _ := Cut(next) // WithMembers has returned the same error.
	return block != "", err
}

// replace writes next to the file at path, unless that no longer has the content old.
func replace(path string, old []byte, next string, announce func()) (err error) {
	if path, err = filepath.EvalSymlinks(path); err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	announce()
	return atomicfile.Replace(path, strings.NewReader(next), 0o600, func(f *os.File) error {
		mode := info.Mode().Perm()
		if f.Chown(-1, int(info.Sys().(*syscall.Stat_t).Gid)) != nil {
			mode &^= 0o070 // Another group must not get the rights of the old one.
		}
		if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, old) {
			return errors.New("another program is editing the file")
		}
		return f.Chmod(mode | 0o400)
	})
}

// Earlier holds the lines that pgproxy init wrote before there was a block.
type Earlier struct {
	Own      []string // rules for pgproxy's roles
	Networks []string // networks from which all roles may log in
}

// Found reports whether the file has any line of the earlier pgproxy init.
func (e Earlier) Found() bool { return len(e.Own)+len(e.Networks) > 0 }

// CutEarlier returns text without the lines of the earlier pgproxy init, and those lines.
func CutEarlier(text string) (rest string, e Earlier) {
	var b strings.Builder
	for line := range strings.Lines(text) {
		rule, marked := strings.CutSuffix(strings.TrimSpace(line), earlierSuffix)
		switch f := strings.Fields(rule); {
		case !marked || len(f) != 5 || f[0] != "host" && f[0] != "hostssl" || f[4] == "reject":
			b.WriteString(line)
		case f[1] == "all" && f[2] == "all":
			e.Networks = append(e.Networks, f[3])
		default:
			e.Own = append(e.Own, strings.Join(f, " "))
		}
	}
	return b.String(), e
}
