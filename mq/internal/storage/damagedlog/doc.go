// Package damagedlog reads the intact batches in the damaged files that a repair has quarantined. It finds the batches
// that continue the replica's new copy, and the records that the new copy lacks. It changes no file.
package damagedlog
