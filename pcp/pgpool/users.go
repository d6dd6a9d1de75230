package pgpool

import (
	"crypto/md5" //nolint:gosec // the PCP protocol requires MD5
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// maxUsersFile is the size limit of a pcp.conf, in bytes. It is read at each login.
const maxUsersFile = 1 << 20

// Users maps each user name to the hexadecimal MD5 hash of its password.
type Users map[string]string

// ReadUsers reads a file in the format of pcp.conf. The file must have the permissions of a secret file.
func ReadUsers(path string) (Users, error) {
	f, err := secretfile.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := inputlimit.ReadAll(f, path, maxUsersFile)
	if err != nil {
		return nil, err
	}
	users, err := parseUsers(textfile.Decode(data))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return users, nil
}

func parseUsers(text string) (Users, error) {
	users := make(Users)
	for number, line := range textfile.Entries(text) {
		if line = strings.TrimSpace(line); line[0] == '#' {
			continue
		}
		name, sum, _ := strings.Cut(line, ":")
		sum = strings.ToLower(sum)
		if data, err := hex.DecodeString(sum); name == "" || err != nil || len(data) != md5.Size {
			return nil, fmt.Errorf("line %d: want name:md5, with the hash from pg_md5", number)
		}
		if _, twice := users[name]; twice {
			return nil, fmt.Errorf("line %d: duplicate user %s", number, name)
		}
		users[name] = sum
	}
	if len(users) == 0 {
		return nil, errors.New("the file contains no users")
	}
	return users, nil
}

// verify reports whether digest is the correct response to salt for the named user.
func (u Users) verify(name, salt, digest string) bool {
	sum, known := u[name]
	want := md5Hex(md5Hex(sum+name) + salt)
	return subtle.ConstantTimeCompare([]byte(want), []byte(digest)) == 1 && known
}

func md5Hex(s string) string {
	sum := md5.Sum([]byte(s)) //nolint:gosec // the PCP protocol requires MD5
	return hex.EncodeToString(sum[:])
}
