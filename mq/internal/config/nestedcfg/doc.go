// Package nestedcfg reports settings that have no effect because an outer configuration decides them. The
// configuration of a cluster or a node contains that of a broker, and overrides some of its fields.
package nestedcfg
