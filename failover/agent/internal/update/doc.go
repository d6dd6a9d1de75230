// Package update notices that the program or the libraries of the running server have been replaced on disk, and finds
// out when the server can be restarted. The leader orders that restart (planned.View.PlanUpdate).
package update
