module coterie

// Older versions of encoding/json ignore omitzero. Tests may need a newer one, and then have a build tag.
go 1.24

// Later versions need Go 1.26.
require github.com/coder/websocket v1.8.15
