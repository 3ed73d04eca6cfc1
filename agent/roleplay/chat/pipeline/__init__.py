"""A turn, in five steps. Every interface takes the same ones, so the same state gives the same prompt.

| Step | Runs at | Code |
|---|---|---|
| 1. **Admit**: decide whether the turn may go on, and what it needs from storage | The caller's agent | `steps.Pipeline.screen`, `admit` |
| 2. **Store** the user's message and an empty reply, and read the latest turns and the context | The conversation's owner | `turns.begin` |
| 3. **Assemble** the prompt | The caller's agent | `steps.Pipeline.assemble`, and `prompts` |
| 4. **Call** the model | The caller's agent, or the application | `completions.model_call` |
| 5. **Record** the reply, and what it was told | The owner | `completions.recorder` or an SDK, through `replies` |

`completions.api` takes all five. `routes` takes the first three for `turn` and `context`, whose caller calls the model itself.
`context` stores nothing. After step 3, `completions.summarizer` may extend the chat's summary in the background.
"""
