package pcp

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestAnswersOfTheFirstRelease checks that the responses are compatible with those of the first release,
// which are recorded in testdata/release.
func TestAnswersOfTheFirstRelease(t *testing.T) {
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindPause, Reason: "ordered by anna"})
	f.start()
	socket := f.address("unix").String()
	web := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	defer web.CloseIdleConnections()
	for _, question := range []string{"nodes", "watchdog", "health", "pools", "sessions", "events"} {
		answer, err := web.Get("http://pgproxy/v1/" + question)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(answer.Body)
		_ = answer.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		released, err := os.ReadFile(filepath.Join("testdata", "release", question+".json"))
		if err != nil {
			t.Fatal(err)
		}
		var before, now any
		if err := json.Unmarshal(released, &before); err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal(got, &now); err != nil {
			t.Fatalf("%s: %v", question, err)
		}
		for _, lack := range missingFields(question, before, now) {
			t.Error(lack)
		}
	}
}

// missingFields returns the JSON keys of before that now lacks, and those whose value has a different type.
func missingFields(path string, before, now any) (all []string) {
	switch b := before.(type) {
	case map[string]any:
		n, ok := now.(map[string]any)
		for key, value := range b {
			if has, there := n[key]; !ok || !there {
				all = append(all, path+"."+key+" is gone")
			} else if value != nil && has != nil {
				all = append(all, missingFields(path+"."+key, value, has)...)
			}
		}
	case []any:
		n, ok := now.([]any)
		if !ok {
			return []string{path + " is no list"}
		}
		return missingFields(path+"[]", merged(b), merged(n))
	default:
		if fmt.Sprintf("%T", before) != fmt.Sprintf("%T", now) {
			return []string{fmt.Sprintf("%s is %T, and was %T", path, now, before)}
		}
	}
	return all
}

// merged returns an object with the keys of all objects in list, because empty fields may be omitted from
// each one.
func merged(list []any) map[string]any {
	all := make(map[string]any)
	for _, item := range list {
		object, _ := item.(map[string]any)
		for key, value := range object {
			if all[key] == nil {
				all[key] = value
			}
		}
	}
	return all
}
