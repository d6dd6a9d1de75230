// Package secretfile reads secrets from files, and rejects files that other users of the host could read.
package secretfile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// maxSecret is the maximum size of a secret file, in bytes.
const maxSecret = 64 << 10

// Read opens a secret file with Open and returns its secret.
func Read(path string) (string, error) {
	f, err := Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return Parse(f, path)
}

// Parse reads a one-line secret from r and removes trailing line breaks. path is used only in error messages.
func Parse(r io.Reader, path string) (string, error) {
	data, err := readAll(r, path)
	if err != nil {
		return "", err
	}
	secret := strings.TrimRight(textfile.Decode(data), "\r\n")
	if strings.Contains(secret, "\x00") {
		return "", fmt.Errorf("secret file %s: %w", path, textfile.ErrNUL)
	}
	if secret == "" {
		return "", fmt.Errorf("secret file %s is empty", path)
	}
	if strings.ContainsAny(secret, "\r\n") {
		return "", fmt.Errorf("secret file %s has more than one line", path)
	}
	return secret, nil
}

func readAll(r io.Reader, path string) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxSecret+1))
	if err != nil {
		return nil, fmt.Errorf("read secret file: %w", err)
	}
	if len(data) > maxSecret {
		return nil, fmt.Errorf("secret file %s is longer than %d bytes", path, maxSecret)
	}
	return data, nil
}

// ReadKey is like ReadKeys for a file that must have one key.
func ReadKey(path string) (string, error) {
	keys, err := ReadKeys(path)
	if err != nil {
		return "", err
	}
	if TwoKeys(keys) {
		return "", fmt.Errorf("secret file %s has more than one line", path)
	}
	return keys[0], nil
}

// ReadKeys opens a secret file with Open and reads it with ParseKeys.
func ReadKeys(path string) ([]string, error) {
	f, err := Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParseKeys(f, path)
}

// ParseKeys reads a key from pgproxy keygen, or two during a rotation, one per line. The caller authenticates with
// the first key of the result, and accepts all.
//
// White space around a key and a byte order mark are ignored, with one exception. Release 1.5.0 accepts a file if any
// line is a key as it stands, and then uses the first line as it stands, so ParseKeys does too. Another member may
// therefore use either spelling of a key, and the result has both.
func ParseKeys(r io.Reader, path string) ([]string, error) {
	data, err := readAll(r, path)
	if err != nil {
		return nil, err
	}
	keys, others := keyLines(string(data)), keyLines(textfile.Decode(data))
	for i := range others {
		others[i] = Trim(others[i])
	}
	if !slices.ContainsFunc(keys, identity.Strong) && slices.ContainsFunc(others, identity.Strong) {
		keys, others = others, keys
	}
	switch {
	case len(keys) == 0:
		return nil, fmt.Errorf("secret file %s is empty", path)
	case keys[0] == "":
		return nil, fmt.Errorf("secret file %s begins with an empty line", path)
	case len(keys) > 2:
		return nil, fmt.Errorf("secret file %s has more than two lines", path)
	case !slices.ContainsFunc(keys, identity.Strong) && strings.Contains(textfile.Decode(data), "\x00"):
		return nil, fmt.Errorf("secret file %s: %w", path, textfile.ErrNUL)
	}
	for _, key := range others {
		if identity.Strong(Trim(key)) && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// keyLines returns the lines of text, without their line ends and without the blank lines at the end.
func keyLines(text string) (lines []string) {
	for line := range strings.Lines(text) {
		lines = append(lines, strings.TrimRight(line, "\r\n"))
	}
	for len(lines) > 0 && strings.TrimSpace(lines[len(lines)-1]) == "" {
		lines = lines[:len(lines)-1]
	}
	return lines
}

// Trim returns a key without the white space around it, and without a byte order mark.
func Trim(key string) string { return strings.TrimSpace(strings.TrimPrefix(key, "\ufeff")) }

// TwoKeys reports whether a result of ParseKeys has two keys, and not only two spellings of one.
func TwoKeys(keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return Trim(key) != Trim(keys[0]) })
}

// Open opens a secret file. It must be a regular file that only its owner can access, except that a file
// owned by root may be readable by its group. PostgreSQL has the same rule for private keys (manual, "Secure
// TCP/IP Connections with SSL").
func Open(path string) (*os.File, error) {
	// O_NONBLOCK prevents the call from waiting for a writer if the file is a pipe.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open secret file: %w", err)
	}
	info, err := f.Stat()
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("open secret file: %w", err)
	}
	if err := checkMode(info); err != nil {
		f.Close()
		return nil, fmt.Errorf("secret file %s %w", path, err)
	}
	return f, nil
}

func checkMode(info os.FileInfo) error {
	mode := info.Mode()
	if !mode.IsRegular() {
		return fmt.Errorf("is not a regular file (%v)", mode)
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return errors.New("has an owner that cannot be determined")
	}
	if st.Uid == 0 && mode.Perm()&0o037 != 0 {
		return fmt.Errorf("has mode %04o; it must be 0640 or less", mode.Perm())
	}
	if st.Uid != 0 && mode.Perm()&0o077 != 0 {
		return fmt.Errorf("has mode %04o; it must be 0600 or less, or 0640 and owned by root", mode.Perm())
	}
	return nil
}
