package pgproc

import (
	"errors"
	"io/fs"
	"os"
	"testing"
)

func TestReadLockFile(t *testing.T) {
	path := PIDFile(t.TempDir())
	if _, err := ReadLockFile(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("ReadLockFile of a missing file = %v, want %v", err, fs.ErrNotExist)
	}
	for content, want := range map[string]LockFile{
		"71\n/data \n1700000000\n5433\n/run/pg\n*\n  5433001        12\nready   \n": {
			PID: 71, DataDirectory: "/data ", Port: 5433, SocketDirectory: "/run/pg", Status: "ready", memoryKey: 5433001, memoryID: 12,
		},
		"-71\n/data\n1700000000\n5432\n\n\n18446744073709551615 3\n": {
			PID: 71, SingleUser: true, DataDirectory: "/data", Port: 5432, memoryKey: 1<<64 - 1, memoryID: 3,
		},
		"71\n/data\n1700000000\n5432\n\n\n  5432001": {PID: 71, DataDirectory: "/data", Port: 5432},
		"self\n":       {},
		"4294967295\n": {},
		"":             {},
	} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := ReadLockFile(path); err != nil || got != want {
			t.Errorf("ReadLockFile(%q) = %+v, %v, want %+v", content, got, err, want)
		}
	}
}
