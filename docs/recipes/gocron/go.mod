module coterie.test/gocron

go 1.26

require (
	coterie v0.0.0
	github.com/go-co-op/gocron/v2 v2.23.2
	github.com/jonboulle/clockwork v0.5.0
)

require (
	github.com/coder/websocket v1.8.16 // indirect
	github.com/google/uuid v1.6.0 // indirect
	github.com/robfig/cron/v3 v3.0.1 // indirect
)

replace coterie => ../../../clients/go
