package cluster

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// reworded maps the event texts of the first two releases to their form in legacyEventTexts.
var reworded = strings.NewReplacer(
	"down: stopped for the switchover", "stopped for the switchover",
	"promotion abandoned, to be rebuilt", "to be rebuilt: its promotion was given up",
)

// TestReleasedStates checks that the States of the first two releases are decoded without loss, and are
// encoded in a form that those releases can read. testdata/released has States that those releases wrote,
// with one file for each format level.
func TestReleasedStates(t *testing.T) {
	files, err := filepath.Glob("testdata/released/*.json")
	if err != nil || len(files) != 2 {
		t.Fatalf("%v, %v", files, err)
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(data) {
			var before, after legacyState
			if err := json.Unmarshal(line, &before); err != nil {
				t.Fatal(err)
			}
			s := decodeState(t, string(line))
			if err := json.Unmarshal([]byte(encode(t, s)), &after); err != nil {
				t.Fatal(err)
			}
			for i, e := range before.Events {
				text := legacyWording.eventText(s.Events[i])
				if want := reworded.Replace(e.Text); text != want && s.Events[i].Kind != EventNodeChanged || after.Events[i].Text != text {
					t.Errorf("%s: event %q is %+v, and written as %q", file, e.Text, s.Events[i], after.Events[i].Text)
				}
				before.Events[i].Text, after.Events[i].Text = "", ""
			}
			one, _ := json.Marshal(before)
			two, _ := json.Marshal(after)
			if !bytes.Equal(one, two) {
				t.Errorf("%s: %s\nbecame %s", file, one, two)
			}
			raise := Command{Kind: KindFormat, Format: Format, At: testStart}
			kept, err1 := Apply(s, raise)
			restored, err2 := Apply(decodeState(t, encode(t, s)), raise)
			if err1 != nil || err2 != nil || encode(t, kept) != encode(t, restored) {
				t.Errorf("%s: members that were restarted and that were not differ: %v, %v\n%s\n%s", file, err1, err2, encode(t, kept), encode(t, restored))
			}
			if got, want := len(decodeState(t, encode(t, kept)).Events), min(len(s.Events)+1, RecentEvents); got != want {
				t.Errorf("%s: %d events of %d are there, with the one of the present level", file, got, want)
			}
			s.Format = Format
			if again := encode(t, decodeState(t, encode(t, s))); again != encode(t, s) || !strings.Contains(again, `"kind":`) {
				t.Errorf("raised to the present level: %s", again)
			}
		}
	}
}

// TestParseLegacyEvent checks that parseLegacyEvent recognizes the texts of the first two releases, which stored an event only
// as text.
func TestParseLegacyEvent(t *testing.T) {
	for text, want := range map[string]Event{
		"switchover begins: ordered by anna":                         {Kind: EventSwitchoverBegins, Reason: "ordered by anna"},
		"primary on timeline 3":                                      {Kind: EventPrimary, Detail: "3"},
		"address fd00::1/64 held by h2: h1 is gone":                  {Kind: EventAddressHeld, Detail: "fd00::1/64 held by h2", Reason: "h1 is gone"},
		"address 10.77.0.100/24 added":                               {Kind: EventAddressAdded, Detail: "10.77.0.100/24"},
		"address y:2 instead of y:1: pgproxy.yaml of h1":             {Kind: EventNodeChanged, Detail: "address y:2 instead of y:1", Reason: "pgproxy.yaml of h1"},
		"failover begins: refused: nobody listens there for h2, h3":  {Kind: EventFailoverBegins, Reason: "refused: nobody listens there for h2, h3"},
		"failover: detach":                                           {Kind: EventFailoverStep, Detail: "detach"},
		"slow: its disk is busy":                                     {Kind: EventTrouble, Problem: ProblemSlow, Detail: "slow: its disk is busy"},
		"it does not stream from h1; its log says why":               {Kind: EventTrouble, Problem: ProblemNotStreaming, Detail: "h1"},
		"it refuses pgproxy's monitor on h2: no":                     {Kind: EventTrouble, Problem: ProblemLoginRefused, Detail: "h2: no"},
		"it is not replaced: failover is off":                        {Kind: EventTrouble, Problem: ProblemNotReplaced, Detail: "it is not replaced: failover is off"},
		"streams again":                                              {Kind: EventTroubleOver, Problem: ProblemNotStreaming},
		"120 bytes are discarded: 1 transaction that h2 did not get": {Kind: EventDiscarded, Detail: "120 bytes are", Reason: "1 transaction that h2 did not get"},
		"down: stopped for the switchover":                           {Kind: EventNodeStopped},
		"promotion abandoned, to be rebuilt: no answer":              {Kind: EventNodeToRebuild, Reason: "its promotion was given up: no answer"},
	} {
		if got := parseLegacyEvent(text); got != want {
			t.Errorf("%q is %+v, want %+v", text, got, want)
		}
	}
}

// TestLegacyTextsAreWrittenAndRead checks that a State up to Release020 is encoded with the texts of that release, and that
// these texts are decoded to the same events and problems.
func TestLegacyTextsAreWrittenAndRead(t *testing.T) {
	for text, event := range map[string]Event{
		"backends in another order": {Kind: EventNodesReordered},
		"its configuration file has a fault, the old configuration is in force: x": {Kind: EventFileFaulty, Reason: "x"},
		"its configuration file has no fault any more":                             {Kind: EventFileMended},
		"failover given up: x": {Kind: EventFailoverEnded, Reason: "x"},
		"recovery begins":      {Kind: EventRecoveryBegins},
		"format 6":             {Kind: EventFormat, Detail: "6"},
		"nothing is discarded: h2 has all that it had": {Kind: EventDiscarded, Detail: "nothing is", Reason: "h2 has all that it had"},
		"answers in time again":                        {Kind: EventTroubleOver, Problem: ProblemSlow},
		"lets pgproxy's monitor in again":              {Kind: EventTroubleOver, Problem: ProblemLoginRefused},
		"it refuses pgproxy's monitor on h2: no":       {Kind: EventTrouble, Problem: ProblemLoginRefused, Detail: "h2: no"},
		"it does not stream from h2; its log says why": {Kind: EventTrouble, Problem: ProblemNotStreaming, Detail: "h2"},
		"nobody takes its place: x":                    {Kind: EventTrouble, Problem: ProblemNotReplaced, Detail: "nobody takes its place: x"},
	} {
		s := State{Format: Release020, Backends: []Backend{{Name: "h1"}}, Events: []Event{event}}
		want := []string{`"text":"` + text + `"`}
		if event.Kind == EventTrouble {
			s.Problems = []Problem{{Kind: event.Problem, Backend: "h1", Detail: event.Detail}}
			want = append(want, `"trouble":"`+text+`"`)
		}
		data := encode(t, s)
		for _, field := range want {
			if !strings.Contains(data, field) {
				t.Errorf("%s lacks %s", data, field)
			}
		}
		if got := decodeState(t, data); !slices.Equal(got.Events, s.Events) || !slices.Equal(got.Problems, s.Problems) {
			t.Errorf("%q is decoded as %+v, %+v", text, got.Events, got.Problems)
		}
	}
}

// TestLegacyTextsAreFrozen checks that no text in legacy_texts.go has changed. If it fails, restore the text.
func TestLegacyTextsAreFrozen(t *testing.T) {
	var lines []string
	for kind, text := range legacyEventTexts {
		lines = append(lines, "event "+kind.String()+" "+text)
	}
	for kind, text := range legacyProblemTexts {
		lines = append(lines, "problem "+kind.String()+" "+text+" / "+legacyWording.resolved(kind))
	}
	slices.Sort(lines)
	const want = "b2b8b2eebc319350ad98613e723d468a2f38b9511cbd2dba5580c9505b11249b"
	if got := fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(lines, "\n")))); got != want {
		t.Errorf("the texts have the checksum %s, want %s", got, want)
	}
}

// TestLegacyProblemIsReplaced sends problems as texts, while h2 and h3 are slow.
func TestLegacyProblemIsReplaced(t *testing.T) {
	const notStreaming = "it does not stream from h1; its log says why"
	checkScenes(t, func(s *scene) {
		s.Format = Release020
		s.apply(Command{Kind: KindTrouble, Backend: "h2", Reason: "slow"}, Command{Kind: KindTrouble, Backend: "h3", Reason: "slow"})
		s.now, s.command = s.now.Add(time.Second), Command{Kind: KindTrouble, Backend: "h2"}
	}, func(s *scene) string {
		text := fmt.Sprint(len(s.newEvents()), " events")
		for _, p := range s.Problems {
			text += fmt.Sprintf(", %s %s for %v", p.Backend, p.Kind, s.now.Sub(p.Since))
		}
		return text
	}, []sceneRow[string]{
		{"no text", nil, "1 events, h3 slow for 1s"},
		{"no text and no problem", func(s *scene) { s.command.Backend = "h1" }, "0 events, h2 slow for 1s, h3 slow for 1s"},
		{"the same text", func(s *scene) { s.command.Reason = "slow" }, "0 events, h2 slow for 1s, h3 slow for 1s"},
		{"the same text for a problem of another kind", func(s *scene) {
			s.Problems[0].Kind, s.command.Reason = ProblemNotReplaced, "slow"
		}, "0 events, h2 not_replaced for 1s, h3 slow for 1s"},
		{"another detail", func(s *scene) { s.command.Reason = "slower" }, "1 events, h2 slow for 1s, h3 slow for 1s"},
		{"another kind", func(s *scene) { s.command.Reason = notStreaming }, "1 events, h3 slow for 1s, h2 not_streaming for 0s"},
	})
}
