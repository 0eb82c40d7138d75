// Package slab allocates many small values at once, which saves the server an allocation for each request.
//
// The garbage collector keeps a whole slab as long as one of its values is in use. So a slab suits values that are
// dropped at about the same time.
package slab
