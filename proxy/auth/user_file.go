package auth

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// UserFile holds the users of auth.user_file, which has the format of PgBouncer's auth_file. A listed user is
// authenticated without the auth query, and need not be a role on the servers.
//
// A UserFile is safe for concurrent use. A nil *UserFile lists no users.
type UserFile struct {
	users    map[string]*listedUser
	only     bool // users that are not listed cannot log in
	warnings []error
}

// listedUser is one entry of a UserFile.
type listedUser struct {
	// role has no verifier if the entry has a plaintext password or none. Its time is when the file was read.
	role cachedRole
	// credential logs in to the servers without a secret from the client. It is nil if the entry has a SCRAM
	// verifier or no password.
	credential *Credential
	line       int
}

// LoadUserFile reads the user file at path, which must pass the checks of secretfile.Open. If only is true,
// users that are not listed cannot log in. LoadUserFile returns nil if path is empty.
func LoadUserFile(path string, only bool) (*UserFile, error) {
	if path == "" {
		return nil, nil
	}
	f, err := secretfile.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParseUserFile(f, path, only)
}

// ParseUserFile parses a user file. name is used in error messages. The error lists the problems, one on each
// line, and never quotes the file's contents.
//
// Each line holds a user name and a password in double quotes, in which "" stands for one quote. As in
// PgBouncer, text between and after the two is ignored, a semicolon begins a comment line, and the last entry
// for a user applies. Unlike PgBouncer, which drops the rest of the file, ParseUserFile rejects a malformed
// line.
func ParseUserFile(r io.Reader, name string, only bool) (*UserFile, error) {
	text, err := inputlimit.ReadAll(r, "user file "+name, inputlimit.MaxFile)
	if err != nil {
		return nil, err
	}
	f := &UserFile{users: make(map[string]*listedUser), only: only}
	h, now := newHasher(0), time.Now()
	var errs, warnings inputlimit.Faults
	for number, line := range textfile.Entries(textfile.Decode(text)) {
		line = strings.TrimLeft(line, " \t\n\v\f\r")
		if line[0] == ';' {
			continue
		}
		place := fmt.Sprintf("%s:%d", name, number)
		if len(f.users) == maxConfRules {
			errs.Stop(place, errTooManyRules.Error())
		}
		if errs.Stopped() {
			break
		}
		user, password, err := parseUserLine(line)
		if err != nil {
			errs.Add(place, err.Error())
			continue
		}
		if earlier := f.users[user]; earlier != nil {
			warnings.Add(place, fmt.Sprintf("this entry replaces the one for the same user on line %d", earlier.line))
		}
		u := newListedUser(user, password, h, now)
		if u.plaintext() && strings.HasPrefix(password, "SCRAM-SHA-256$") {
			warnings.Add(place, "the password is not a valid SCRAM verifier, so it counts as a plaintext password")
		}
		u.line, f.users[user] = number, u
	}
	if err := errs.Err(); err != nil {
		return nil, err
	}
	f.warnings = warnings.List()
	return f, nil
}

// parseUserLine parses a line that is neither empty nor a comment. It truncates the user name as PostgreSQL
// truncates the name that a client sends.
func parseUserLine(line string) (user, password string, err error) {
	if strings.IndexByte(line, 0) >= 0 {
		return "", "", textfile.ErrNUL
	}
	if line[0] != '"' {
		return "", "", errors.New(`the line must have the form "user" "password", or begin with a semicolon if it is a comment`)
	}
	user, rest, closed := cutQuoted(line[1:])
	if !closed {
		return "", "", errors.New("the user name has no closing double quote")
	}
	_, rest, found := strings.Cut(rest, `"`)
	if !found {
		return "", "", errors.New(`a password in double quotes must follow the user name; write "" for none`)
	}
	if password, _, closed = cutQuoted(rest); !closed {
		return "", "", errors.New("the password has no closing double quote")
	}
	return user[:min(len(user), maxUserLen)], password, nil
}

// cutQuoted splits s at the first double quote that is not doubled, and undoubles the quotes before it.
func cutQuoted(s string) (value, rest string, closed bool) {
	for i := 0; i < len(s); i++ {
		switch {
		case strings.HasPrefix(s[i:], `""`):
			i++
		case s[i] == '"':
			return strings.ReplaceAll(s[:i], `""`, `"`), s[i+1:], true
		}
	}
	return "", "", false
}

// newListedUser returns the entry for a user. As in PostgreSQL, a password that is neither an md5 hash nor a
// SCRAM verifier is a plaintext password.
func newListedUser(name, password string, h *hasher, read time.Time) *listedUser {
	v, err := ParseVerifier(password)
	u := &listedUser{role: cachedRole{
		user: name, role: Role{Name: name, Exists: true, CanLogin: true, Verifier: v}, at: read, lastCredential: new(atomic.Pointer[Credential]),
	}}
	switch {
	case err != nil:
		u.credential = NewPasswordCredential(password)
		u.credential.hasher = h
	case v.Kind == VerifierMD5:
		u.credential = newMD5Credential(v.MD5)
	}
	return u
}

// plaintext reports whether the entry has a plaintext password. u may be nil.
func (u *listedUser) plaintext() bool {
	return u != nil && u.credential != nil && u.credential.Kind == CredentialPassword
}

// Warnings returns a warning for each line that is valid but probably not what its author meant.
func (f *UserFile) Warnings() []error {
	if f == nil {
		return nil
	}
	return f.warnings
}

// FirstMD5Line returns the number of the first line that has an md5 hash, or 0 if there is none.
func (f *UserFile) FirstMD5Line() (line int) {
	if f == nil {
		return 0
	}
	for _, u := range f.users {
		if u.role.role.Verifier.Kind == VerifierMD5 && (line == 0 || u.line < line) {
			line = u.line
		}
	}
	return line
}

func (f *UserFile) find(user string) *listedUser {
	if f == nil {
		return nil
	}
	return f.users[user]
}

// Verifier returns the md5 hash or the SCRAM verifier of a listed user, or the zero value.
func (f *UserFile) Verifier(user string) Verifier {
	if u := f.find(user); u != nil {
		return u.role.role.Verifier
	}
	return Verifier{}
}

// Only reports whether users that are not listed are refused, so that the auth query is never needed.
func (f *UserFile) Only() bool { return f != nil && f.only }

// Decides reports whether the file, and not the auth query, decides if user can log in.
func (f *UserFile) Decides(user string) bool { return f.Only() || f.find(user) != nil }

// Candidates returns c.Candidates, plus the user's plaintext password or md5 hash from the file if that is
// different. Sessions that began before a reload can thus use a changed password at once.
func (f *UserFile) Candidates(user string, c *Credential) []*Credential {
	all, u := c.Candidates(), f.find(user)
	switch {
	case u == nil || u.credential == nil || c.Kind == CredentialNone || slices.ContainsFunc(all, u.credential.Equal):
		return all
	case c.refused.Load():
		return slices.Insert(all, 0, u.credential)
	}
	return append(all, u.credential)
}

// WithUsers returns the entries of p, followed by one for each plaintext password and md5 hash in f. The added
// entries apply to all servers and databases. p and f may be nil.
func (p *Passfile) WithUsers(f *UserFile) *Passfile {
	if f == nil {
		return p
	}
	all := new(Passfile)
	if p != nil {
		all.entries = slices.Clone(p.entries)
	}
	for name, u := range f.users {
		if u.credential != nil {
			all.entries = append(all.entries, passEntry{fields: [4]passField{{any: true}, {any: true}, {any: true}, {text: name}}, credential: u.credential})
		}
	}
	return all
}

// roleFromFile returns the client's role according to the user file. For a plaintext password, it computes
// the verifier that the rule's method needs. That takes a millisecond for the first SCRAM login of each user,
// so ok is false in this case unless mayBlock is set.
func (x *Exchange) roleFromFile(method Method, mayBlock bool) (c cachedRole, ok bool, err error) {
	user := x.conn.User
	u := x.users.find(user)
	if u == nil {
		return cachedRole{user: user, role: Role{Name: user}}, true, nil
	}
	c = u.role
	switch {
	case !u.plaintext():
	case method == MethodMD5:
		c.role.Verifier = Verifier{Kind: VerifierMD5, MD5: md5Verifier(u.credential.password, user)}
	case method == MethodSCRAM || method == MethodPassword:
		// Use the salt that an unknown user of this name would get, so that it does not reveal the entry.
		v := mockVerifier(x.auth.mockSecret, user)
		if _, derived := u.credential.cachedKeys(v.Salt, v.Iterations); !derived && !mayBlock {
			return cachedRole{}, false, nil
		}
		keys, err := u.credential.keysFor(v.Salt, v.Iterations)
		if err != nil {
			return cachedRole{}, false, err
		}
		v.StoredKey, v.ServerKey = sha256.Sum256(keys.ClientKey[:]), keys.ServerKey
		c.role.Verifier = Verifier{Kind: VerifierSCRAM, SCRAM: v}
	}
	return c, true, nil
}
