//go:build race

package proxytest

// raceEnabled makes tests that run under the race detector build pgproxy with it too. Such a binary exits
// with status 66 if it has found a race.
const raceEnabled = true
