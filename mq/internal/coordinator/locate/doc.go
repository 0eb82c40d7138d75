// Package locate finds the coordinator of a group or a transactional id. The name's hash selects a partition of an
// internal topic, and that partition's leader is the coordinator.
package locate
