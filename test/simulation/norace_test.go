//go:build !race

package simulation

// schedules is the number of runs that TestSchedules simulates by default.
const schedules = 2000
