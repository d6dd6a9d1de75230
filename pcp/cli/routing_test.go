package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/routing"
)

func TestRoutingText(t *testing.T) {
	shop, wiki := routing.Database{Name: "shop"}, routing.Database{Name: "wiki", Prepares: true}
	for _, d := range []*routing.Database{&shop, &wiki} {
		d.AddReads(routing.Transaction, 9000, 90, routing.Example{})
		d.AddReads(routing.Clock, 3, 0, routing.Example{})
		d.AddReads(routing.Batch, 10, 10, routing.Example{}) // rare, but not recently
		d.AddReads(routing.SimpleQuery, 9013, 100, routing.Example{})
	}
	body, err := json.Marshal(routing.Merge([]routing.Database{shop, wiki}))
	if err != nil {
		t.Fatal(err)
	}
	socket := fakeAPI{"GET /v1/routing?all=1": respondWith(string(body))}.serve(t)
	for args, counts := range map[string]map[string]int{
		"":             {"Database ": 2, "\ntransaction  ": 2, "transaction: ": 1, "\nbatch  ": 2, "clock": 0, "PREPARATION": 1, "--all": 1},
		"shop":         {"Database shop": 1, "wiki": 0, "pool.prepare": 0},
		"wiki":         {"shop": 0, "simple_query: ": 1},
		"shop --all":   {"clock: ": 1, "simple_query: ": 1, "--all": 0},
		"shop -o json": {`"clock"`: 1, `"simple_query"`: 1, "wiki": 0},
		"typo":         {`No reads have been counted in database "typo"`: 1},
	} {
		status, out, stderr := operate(t.Context(), append([]string{"--socket", socket, "routing"}, strings.Fields(args)...)...)
		for text, want := range counts {
			if got := strings.Count(out, text); status != 0 || got != want {
				t.Errorf("routing %s exited with %d and printed %q %d times, want %d:\n%s%s", args, status, text, got, want, out, stderr)
			}
		}
	}
	if status, _, _ := operate(t.Context(), "--socket", socket, "routing", "shop", "wiki"); status != 2 {
		t.Errorf("routing with two databases exited with %d, want 2", status)
	}
}
