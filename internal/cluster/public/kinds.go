package public

import (
	"regexp"
	"strings"
	"sync"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// A rule returns the public form of a non-empty text.
type rule func(text string) string

// apply returns the public form of text. A nil rule hides the text. An empty text stays empty.
func (r rule) apply(text string) string {
	switch {
	case text == "":
		return ""
	case r == nil:
		return Hidden
	}
	return r(text)
}

// always returns a rule that replaces every text with replacement.
func always(replacement string) rule { return func(string) string { return replacement } }

// matching returns a rule that keeps a text if the whole text matches the regular expression, and hides it
// otherwise.
func matching(expr string) rule {
	re := sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^(?:` + expr + `)$`) })
	return func(text string) string {
		if re().MatchString(text) {
			return text
		}
		return Hidden
	}
}

// oneOf returns a rule that keeps a text if it matches one of the given phrases, which may contain slots.
func oneOf(forms ...string) rule { return matching(pattern(strings.Join(forms, "\n"))) }

// listOf returns a rule that keeps a comma-separated list if every item matches the regular expression.
func listOf(expr string) rule { return matching(expr + `(?:, ` + expr + `)*`) }

// eventRules holds the rules for the detail and the reason of an event.
type eventRules struct{ detail, reason rule }

var (
	phase       = oneOf("checkpoint", "drain", "barrier", "stop", "detach", "promote", "restart", "convert")
	synchronous = oneOf(
		"none", "first NUMBER of LIST", "any NUMBER of NUMBER LIST", "synchronous_standby_names is its operator's",
		"the adopted primary has applied the setting",
		"commits are to wait for nobody", "commits are to wait for first NUMBER of LIST", "commits are to wait for any NUMBER of LIST")
)

// silences has the forms of the items in an event about tolerated silences.
const silences = `NAME had no contact with the majority for DURATION
NAME had no network for its virtual IP for DURATION
NAME waited for its disk for DURATION`

// slotList matches names of replication slots, which the metrics show too.
const slotList = `[a-z0-9_]+(?:, [a-z0-9_]+)*(?:, \.\.\.)?`

// eventTexts has the rules for each kind of event. The detail of EventTrouble follows the rule of its problem.
var eventTexts = map[cluster.EventKind]eventRules{
	cluster.EventUnknown:          {},
	cluster.EventNodeAdded:        {reason: Text},
	cluster.EventNodeRemoved:      {reason: Text},
	cluster.EventNodeChanged:      {listOf(pattern("address ADDRESS -> ADDRESS\nSETTING VALUE -> VALUE")), Text},
	cluster.EventNodesReordered:   {reason: Text},
	cluster.EventFileFaulty:       {reason: ErrorLocation},
	cluster.EventFileMended:       {},
	cluster.EventNodeUp:           {reason: Text},
	cluster.EventNodeWaiting:      {reason: Text},
	cluster.EventNodeStopped:      {oneOf("upgrade"), Text},
	cluster.EventNodeCrashed:      {},
	cluster.EventWALGivenUp:       {},
	cluster.EventNodeDown:         {reason: Text},
	cluster.EventNodeQuarantined:  {reason: Text},
	cluster.EventNodeRole:         {oneOf("primary", "standby", "unknown"), Text},
	cluster.EventNodeDetached:     {reason: Text},
	cluster.EventNodeAttached:     {reason: Text},
	cluster.EventNodeToRebuild:    {reason: Text},
	cluster.EventNodeRecovered:    {reason: Text},
	cluster.EventRecoveryBegins:   {reason: Text},
	cluster.EventRecoveryFailed:   {reason: Text},
	cluster.EventFailoverBegins:   {reason: Text},
	cluster.EventFailoverStep:     {phase, Text},
	cluster.EventFailoverEnded:    {reason: Text},
	cluster.EventSwitchoverBegins: {reason: Text},
	cluster.EventSwitchoverStep:   {phase, Text},
	cluster.EventSwitchoverEnded:  {reason: Text},
	cluster.EventUpgradeBegins:    {reason: Text},
	cluster.EventUpgradeStep:      {phase, Text},
	cluster.EventUpgradeEnded:     {reason: Text},
	cluster.EventUpgraded:         {detail: oneOf("NUMBER")},
	cluster.EventTolerance:        {detail: oneOf("DURATION")},
	cluster.EventMaxLoss:          {detail: oneOf("DURATION", cluster.UnlimitedLoss)},
	cluster.EventTolerated:        {detail: listOf(pattern(silences))},
	cluster.EventRestoreBegins:    {reason: Text},
	cluster.EventRestoreDiscarded: {reason: Text},
	cluster.EventRestoreAccepted:  {reason: Text},
	cluster.EventRestoreCanceled:  {reason: Text},
	cluster.EventSite:             {detail: oneOf("NAME")},
	cluster.EventFailoverOff:      {reason: Text},
	cluster.EventFailoverOn:       {reason: Text},
	cluster.EventPrimaryGone:      {reason: Text},
	cluster.EventPrimary:          {oneOf("NUMBER"), Text},
	cluster.EventTimelineKnown:    {oneOf("NUMBER"), Text},
	cluster.EventSynchronous:      {synchronous, Text},
	cluster.EventPaused:           {reason: Text},
	cluster.EventResumed:          {reason: Text},
	cluster.EventAddressAdded:     {oneOf("ADDRESS"), Text},
	cluster.EventAddressRemoved:   {oneOf("ADDRESS"), Text},
	cluster.EventAddressHeld:      {oneOf("ADDRESS held by NAME"), Text},
	cluster.EventFormat:           {oneOf("NUMBER"), Text},
	cluster.EventDiscarded:        {oneOf("it is not known what is", "nothing is", "NUMBER bytes are"), Text},
	cluster.EventTrouble:          {},
	cluster.EventTroubleOver:      {},
	cluster.EventSessionsEnded:    {reason: always("")}, // the reason names clients
	cluster.EventUnprotected:      {synchronous, Text},
	cluster.EventProtected:        {oneOf("DURATION"), Text},
	cluster.EventLossAccepted:     {reason: Text},
	cluster.EventDiskBehind:       {reason: Text},
	cluster.EventRebuildCanceled:  {nil, Text},
	cluster.EventHostPublished:    {reason: Text},
	cluster.EventHostRemoved:      {reason: Text},
	cluster.EventTokenUsed:        {detail: always("a host")},
	cluster.EventTakeover:         {listOf(pattern("NAME")), Text},
	cluster.EventStandbyNames:     {detail: oneOf("the standbys change to unique ones", "only the unique ones confirm commits")},
	cluster.EventDiskCurrent:      {reason: Text},

	cluster.EventRestartBegins:     {reason: Text},
	cluster.EventRestartCanceled:   {reason: Text},
	cluster.EventRestartEnded:      {reason: Text},
	cluster.EventNodeRestarting:    {reason: Text},
	cluster.EventNodeRestarted:     {},
	cluster.EventNodeRestartFailed: {reason: Text},

	cluster.EventShared:          {reason: Text},
	cluster.EventSharedRestored:  {detail: oneOf("NUMBER")},
	cluster.EventSettingReversed: {},

	cluster.EventSlots:         {detail: matching(slotList + `(?:; consumers (?:are to )?wait for (?:no standby|` + pattern("NAMES") + `))?`)},
	cluster.EventSlotLost:      {detail: matching(slotList)},
	cluster.EventSlotForgotten: {matching(slotList), Text},
}

const (
	fileName = `(?:/[^:;\n]+|[^\s:;]+)`
	ruleFile = `(?:load )?auth\.(?:hba|ident|password)_file: ` + fileName + `:\d+`
)

// errorPosition matches the file position at the start of a configuration error. The position is in
// pgproxy.yaml, in a file that pgproxy.yaml refers to, or in both.
var errorPosition = regexp.MustCompile(`^(` + fileName + `:\d+:\d+(?:: ` + ruleFile + `)?|` + ruleFile + `): `)

// ErrorLocation reduces a configuration error to its file and line. It shows no configuration key except the
// three in ruleFile, because an unknown key is arbitrary user input.
func ErrorLocation(fault string) string {
	if m := errorPosition.FindStringSubmatch(fault); m != nil {
		return m[1] + " " + Hidden
	}
	return Hidden
}

var names = oneOf("NAMES")

// RefusedMembers reduces the detail of ProblemLoginRefused to the member names that precede the server's
// error.
func RefusedMembers(detail string) string {
	if members, _, found := strings.Cut(detail, ": "); found && names(members) != Hidden {
		return members + " " + Hidden
	}
	return Hidden
}

var abilities = matching(`(?:restart|become the primary|follow another server|, | or )+`)

// Abilities reduces the detail of ProblemNotReady to the abilities that precede the defect.
func Abilities(detail string) string {
	if list, _, found := strings.Cut(detail, ": "); found && abilities(list) != Hidden {
		return list + " " + Hidden
	}
	return Hidden
}
