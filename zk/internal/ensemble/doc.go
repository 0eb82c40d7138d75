// Package ensemble runs several servers in one process, and stops, kills and restarts them. It implements zk.Ensemble.
package ensemble
