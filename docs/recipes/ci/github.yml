name: deploy
on: workflow_dispatch

jobs:
  deploy:
    runs-on: self-hosted
    steps:
      - name: Wait for production
        run: |
          hold=$(coterie locks acquire production --ttl 10m --wait 2h --note "run $GITHUB_RUN_ID" -o name)
          echo "::add-mask::$hold"
          echo "COTERIE_HOLD=$hold" >> "$GITHUB_ENV"
      - run: exec coterie lock -- migrate
      - run: exec coterie lock -- roll-out
      - if: always() && env.COTERIE_HOLD
        run: coterie locks release
