package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// TestOnlyRootWrites checks that pgproxy disk, which runs as root, rejects files that another user could
// change.
func TestOnlyRootWrites(t *testing.T) {
	dir := t.TempDir()
	file, open, link := filepath.Join(dir, "pgproxy.yaml"), filepath.Join(dir, "open"), filepath.Join(dir, "link")
	err := errors.Join(
		os.Chmod(dir, 0o755), os.WriteFile(file, []byte("name: h1\n"), 0o644), os.Mkdir(open, 0o755),
		os.WriteFile(filepath.Join(open, "file"), nil, 0o644), os.Symlink("open/file", link),
	)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{file, link} {
		if err := onlyRootWrites(path); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
	if err := errors.Join(os.Chmod(file, 0o666|os.ModeSticky), os.Chmod(open, 0o777)); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{file: file, link: open} {
		if err := (&diskCommand{ConfigFile: path}).Run(t.Context(), nil); err == nil || !strings.Contains(err.Error(), want+" is writable by users other than root") {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func TestMountPointIsCheckedBeforeEachMount(t *testing.T) {
	const nobody = 65534
	for _, tt := range []struct {
		name, mount string
		change      func() error // runs after the service has started
		want        string       // expected part of the error; empty if the mount succeeds
	}{
		{name: "directory", mount: "srv/data"},
		{name: "link", mount: "link/"},
		{name: "below a sticky directory", mount: "sticky/own/data"},
		{"mount point of another user", "srv/data", func() error { return os.Chown("srv/data", nobody, -1) }, ""},
		{"parent becomes writable", "srv/data", func() error { return os.Chmod("srv", 0o775) }, "srv is writable"},
		{"parent becomes sticky", "srv/data", func() error { return os.Chmod("srv", 0o777|os.ModeSticky) }, "srv is writable"},
		{"link into another user's directory", "link", func() error { return os.Chown("srv", nobody, -1) }, "srv is writable"},
		{"dots behind a link", "link/../data", func() error { return os.Chown("srv/data", nobody, -1) }, "srv/data is writable"},
		{"another user's directory in a sticky one", "sticky/own/data", func() error { return os.Chown("sticky/own", nobody, -1) }, "sticky/own is writable"},
		{"another user's link in a sticky directory", "sticky/link", func() error { return os.Lchown("sticky/link", nobody, -1) }, "sticky/link is writable"},
		{"replaced by a link", "srv/data", func() error { return errors.Join(os.Remove("srv/data"), os.Symlink("../sticky/own", "srv/data")) }, "sticky is writable"},
		{"leads elsewhere", "link", func() error { return errors.Join(os.Remove("link"), os.Symlink("srv", "link")) }, "now leads to"},
		{"loop", "link", func() error { return errors.Join(os.Remove("link"), os.Symlink("link", "link")) }, "too many levels"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if os.Getuid() != 0 {
				t.Fatal("this test needs root to change the owner of files")
			}
			t.Chdir(t.TempDir())
			err := errors.Join(
				os.MkdirAll("srv/data", 0o755), os.MkdirAll("sticky/own/data", 0o755), os.Chmod("sticky", 0o777|os.ModeSticky),
				os.Symlink("srv/data", "link"), os.Symlink("../srv/data", "sticky/link"),
			)
			if err != nil {
				t.Fatal(err)
			}
			dir, err := safeMountPoint(tt.mount)
			if want, _ := filepath.EvalSymlinks(tt.mount); err != nil || !strings.HasSuffix(dir, "/"+want) {
				t.Fatalf("resolved to %q, %v; want %s", dir, err, want)
			}
			if tt.change != nil {
				if err := tt.change(); err != nil {
					t.Fatal(err)
				}
			}
			ran := false
			run := checkBeforeMount(func(context.Context, string, ...string) (string, error) { ran = true; return "", nil }, tt.mount, dir)
			_, err = run(t.Context(), "mount", dir)
			if ran != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("mount ran: %v, error: %v; want %q", ran, err, tt.want)
			}
			if _, err := run(t.Context(), "umount", dir); err != nil {
				t.Errorf("umount: %v", err)
			}
		})
	}
}

// TestDiskServiceStartsBeforeDataDir checks that the socket gets its owner when systemd has created data_dir.
func TestDiskServiceStartsBeforeDataDir(t *testing.T) {
	const nobody = 65534
	if os.Getuid() != 0 {
		t.Fatal("this test needs root to change the owner of files")
	}
	socket, dataDir := t.TempDir(), filepath.Join(t.TempDir(), "state")
	synctest.Test(t, func(t *testing.T) {
		done := make(chan error, 1)
		go func() { done <- giveSocket(t.Context(), socket, dataDir, slog.New(slog.DiscardHandler)) }()
		time.Sleep(time.Second)
		err := os.Mkdir(dataDir, 0o700)
		time.Sleep(time.Second)
		var got syscall.Stat_t
		if err = errors.Join(err, os.Chown(dataDir, nobody, -1), <-done, syscall.Stat(socket, &got)); err != nil || got.Uid != nobody {
			t.Errorf("the socket's owner is %d and the error %v, want %d and none", got.Uid, err, nobody)
		}
	})
}
