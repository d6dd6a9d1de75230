//go:build race

package simulation

// schedules is the number of runs that TestSchedules simulates by default. It is lower with the race
// detector, which slows the runs down and can find little in a single goroutine.
const schedules = 1000
