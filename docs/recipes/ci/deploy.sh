set -eu
ticket=$(coterie fifos ticket production --note "job $CI_JOB_ID" -o name)
trap 'coterie fifos leave production "$ticket"' EXIT
trap 'exit 1' INT TERM
COTERIE_FENCING_TOKEN=$(coterie fifos wait production "$ticket" -o name)
export COTERIE_FENCING_TOKEN

migrate
# This fails if the turn is over, so the next step does not start.
coterie fifos extend production "$ticket" > /dev/null
roll-out
