// Package planned holds the rules that all planned changes share: which standby should become the primary
// (View.Standbys), and whether a change may begin (View.Obstacle). The operator's commands, a host's shutdown and the
// leader all ask it. It is pure.
//
// These rules avoid harm that is known in advance. Safety does not depend on them, because cluster.Apply and the steps
// of an operation enforce docs/dev/safety.md.
package planned
