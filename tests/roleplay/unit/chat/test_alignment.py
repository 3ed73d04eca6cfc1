"""What the alignment stores for particular requests. `tests/roleplay/property/chat/test_transcripts.py` generates their combinations."""

import pytest

from agent.roleplay.chat.conversations.quoting import without_documents
from agent.roleplay.chat.scoring.fingerprints import without_reasoning
from tests.harness.chat_clients.client import Client, model_says, system_says, user_says

GREETING = model_says("Welcome, traveller.")
INSTRUCTION = "Write two paragraphs, and never speak for me."
DAYS = [f"I walk on day {day}." for day in range(70)]


def test_an_unrecognizable_reply_beside_an_instruction_is_no_regeneration():
    ann = Client()
    ann.send([GREETING, user_says("I keep bees."), user_says(INSTRUCTION)])
    ann.send(
        [GREETING, user_says("I keep bees."), model_says("Quite different words."), user_says("I sell honey."), user_says(INSTRUCTION)]
    )
    assert ann.questions() == [["I keep bees.", "I sell honey."]]


def test_many_examples_do_not_make_a_new_chat_a_branch_of_the_last():
    examples = [says(f"Example line {number}.") for number in range(20) for says in (user_says, model_says)]
    ann = Client()
    ann.say([*examples, GREETING], "My sister is Liv.", "Good night.")
    ann.say([*examples, GREETING], "Good morning!")
    assert ann.questions() == [["My sister is Liv.", "Good night."], ["Good morning!"]]


def test_a_fixed_opening_turn_is_exposed_by_the_second_chat():
    opening = [user_says("Let us begin the story now."), GREETING]
    ann = Client()
    for text in ("I keep bees.", "I sell honey.", "I brew mead."):
        ann.say(opening, text)
    assert ann.questions() == [["I keep bees."], ["I sell honey."], ["I brew mead."]]


def test_a_named_chat_with_a_greeting_and_only_the_newest_message_grows():
    ann = Client(chat="main")
    for text in DAYS[:4]:
        ann.say([GREETING], text)
    assert ann.questions() == [DAYS[:4]]


@pytest.mark.parametrize("later", [(), ("He is grey.",)])
def test_a_named_chats_first_message_can_be_edited(later):
    ann = Client(chat="main")
    ann.say([], "My cat is Rex.", *later)
    ann.say([], "My dog is Rex.", "He barks.")
    assert ann.questions() == [["My dog is Rex.", "He barks."]]


def test_a_deletion_takes_effect_at_once_and_is_undone_when_the_message_returns():
    ann = Client()
    transcript = ann.say([GREETING], "My sister is Liv.", "My address is Harbour Lane.", "It rains.")
    shorter = ann.say(transcript[:3] + transcript[5:], "It snows.")
    assert "Harbour" not in ann.recalled()
    ann.say(transcript + shorter[-2:], "It thaws.")
    assert "Harbour" in ann.recalled()


def test_a_deleted_message_stays_deleted_when_the_clients_window_passes_it():
    def window(transcript):
        return [GREETING, *transcript[1:][-9:]]

    ann = Client()
    transcript = ann.say([GREETING], "My sister is Liv.", "It rains.", "My address is Harbour Lane.", "It snows.")
    ann.say(transcript[:5] + transcript[7:], *DAYS[:12], shape=window)
    assert "Harbour" not in ann.recalled() and "Liv" in ann.recalled() and "day 1." in ann.recalled()


@pytest.mark.parametrize("window", [1000, 135])
def test_changes_far_back_in_a_long_chat_take_effect(window):
    def shape(transcript):
        return transcript[-window:]

    ann = Client()
    transcript = ann.say([GREETING], *DAYS, shape=shape)
    del transcript[35:37]
    transcript[37] = user_says("I swim on day 19.")
    ann.say(transcript, "It rains.", shape=shape)
    assert ann.questions() == [[*DAYS[:17], DAYS[18], "I swim on day 19.", *DAYS[20:], "It rains."]]


def test_a_client_returns_from_a_branch_near_the_start_with_only_its_latest_messages():
    ann = Client()
    original = ann.say([GREETING], *DAYS)
    ann.say(original[:3], "I stay at home.", "I sleep.")
    ann.say(original[-4:], "I am back.")
    assert ann.questions() == [[*DAYS, "I am back."]]


def test_a_rewritten_message_and_a_rewritten_last_reply_take_effect():
    ann = Client()
    transcript = ann.say([GREETING], "Hello.", "My address is Harbour Lane.", "It rains.", replies=["One.", "Two.", "A dragon appears."])
    transcript[3] = user_says("Never mind.")
    transcript[-1] = model_says("Snow.")
    ann.say(transcript, "Good night.")
    assert ann.recalled().split("\n")[1:7] == ["Hello.", "One.", "Never mind.", "Two.", "It rains.", "Snow."]


def test_an_added_paragraph_is_an_edit_once_it_stays_and_changing_lore_never_is():
    def with_lore(transcript):
        changed = {**transcript[-3], "content": f"{transcript[-3]['content']}\n\nLore about castle {len(transcript)} goes here."}
        return [*transcript[:-3], changed, *transcript[-2:]]

    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:3])
    transcript[1] = user_says(f"{DAYS[0]}\n\nBy the way, bees sting.")
    ann.say(transcript, *DAYS[3:6], shape=with_lore)
    assert "bees" in ann.recalled() and "Lore" not in ann.recalled()


def test_a_paragraph_that_the_user_moves_into_the_next_message_is_not_lost():
    ann = Client()
    transcript = ann.say([GREETING], "Hello.", "It rains.\n\nMy sister is called Liv.")
    transcript[3] = user_says("It rains.")
    ann.say(transcript, "It snows.\n\nMy sister is called Liv.", "It thaws.", "It is warm.")
    assert "It snows.\n\nMy sister is called Liv." in ann.questions()[0]


def test_a_single_prompt_with_an_unknown_label_is_unfolded_from_its_second_turn():
    def single(transcript):
        turns = [f"{'Ann' if one['role'] == 'user' else 'Seraphina'}: {one['content']}" for one in transcript]
        return [user_says("\n\n".join(["I am a card.\n\nPersonality: kind", *turns, INSTRUCTION]))]

    ann = Client()
    ann.say([GREETING], *DAYS[:3], shape=single)
    ann.say([GREETING], "I keep bees.", shape=single)
    assert ann.questions() == [DAYS[:3], ["I keep bees."]]


def test_a_first_message_with_labels_of_its_own_stays_whole():
    ann = Client()
    sheet = "Here is my character.\n\nName: Ann\n\nAge: 25\n\nI keep bees."
    ann.say([], sheet, "It rains.")
    assert ann.questions() == [[sheet, "It rains."]]


def test_the_usual_closing_instruction_alone_asks_for_another_reply():
    def closed(transcript):
        return [*transcript, user_says(INSTRUCTION)]

    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:2], shape=closed)
    assert ann.send(closed(transcript), "She hums a song.").stored == "true"
    ann.say([*transcript, model_says("She hums a song.")], DAYS[2], shape=closed)
    assert ann.questions() == [DAYS[:3]] and "hums" in ann.recalled()


def test_an_instruction_that_mentions_a_title_makes_no_message_a_background_call():
    def joined(transcript):
        return [
            system_says("You are Mira."),
            *transcript[:-1],
            user_says(f"{transcript[-1]['content']}\n\nWrite a title for this chat too."),
        ]

    ann = Client()
    ann.say([GREETING], *DAYS[:3], shape=joined)
    assert ann.questions() == [DAYS[:3]]


@pytest.mark.parametrize(
    ("text", "speech"),
    [
        ("### Task:\nCite <source> tags.\n\n<context>\n<source>A page.</source>\n</context>\nWho wrote it?", "Who wrote it?"),
        ("### Task:\n<context>\nA page.\n</context>\n\n<user_query>\nWho wrote it?\n</user_query>\n\nWho wrote it?", "Who wrote it?"),
        ("Who wrote it?\n\n<!-- FILES -->\n<files_info>\n<file>A page.</file>\n</files_info>\n<!-- END -->", "Who wrote it?"),
        ("I am diabetic.\n<document>A menu.</document>\nWhat may I eat?", "I am diabetic.\n\n\nWhat may I eat?"),
        ("Attached document(s):\n```md\nI live in Nantucket.\n```\nWho wrote it?", "Who wrote it?"),
        ("What does <context> mean in </context>?", "What does <context> mean in </context>?"),
        ("<document>Only this.</document>", "<document>Only this.</document>"),
    ],
)
def test_attached_documents_are_not_speech(text, speech):
    assert without_documents(text) == speech


@pytest.mark.parametrize(
    "reply",
    [
        "<think>Hm.</think>Yes.",
        "Hm.\n</think>Yes.",
        " <Thinking>Hm.</Thinking>Yes.",
        "<Thoughts>Hm.</Thoughts>Yes.",
        "[THINK]Hm.[/THINK]Yes.",
        "<seed:think>Hm.</seed:think>Yes.",
        "<|channel|>analysis<|message|>Hm.<|end|><|start|>assistant<|channel|>final<|message|>Yes.",
        '<details type="reasoning" done="true">Hm.</details>Yes.',
        "Ye<think>Hm.</think>s.",
    ],
)
def test_reasoning_is_not_speech(reply):
    assert without_reasoning(reply).strip() == "Yes."


def test_a_reply_that_was_stopped_while_reasoning_says_nothing():
    assert without_reasoning("<think>It was stopped") == ""


def test_two_branches_that_a_client_plays_as_two_chats_are_both_recalled():
    ann = Client()
    original = ann.say([GREETING], *DAYS[:5])
    branch = ann.say(original[:3], "I stay at home.", "I sleep.")
    ann.say(original, "I am back.")
    assert "at home" in ann.recalled() and "day 1." in ann.recalled()
    branch = ann.say(branch, "I wake.", "I have a secret.")
    ann.say(branch[:-2], "I eat.")
    assert all(text in ann.recalled() for text in (*DAYS[:5], "I am back.", "I wake.")) and "secret" not in ann.recalled()


def test_a_message_that_the_client_moves_into_its_own_text_is_not_deleted():
    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:5])
    ann.send([system_says(f"Past events:\nAnn: {DAYS[1]}"), *transcript[:3], *transcript[4:], user_says("It rains.")])
    assert ann.questions() == [[*DAYS[:5], "It rains."]]


def test_older_replies_that_the_client_leaves_out_are_kept():
    def without_older_replies(transcript):
        return [one for one in transcript[:-4] if one["role"] == "user"] + transcript[-4:]

    ann = Client()
    ann.say([], *DAYS[:8], shape=without_older_replies)
    assert ann.recalled().count("This is the reply") == 8


def test_a_hidden_start_is_kept():
    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:7])
    ann.say([GREETING, *transcript[9:]], *DAYS[7:10])
    assert ann.questions() == [DAYS[:10]]


@pytest.mark.parametrize("place", [2, 4])
@pytest.mark.parametrize("rewritten", ["Have soup.", "The inn is warm tonight. Sit down by the fire, friend."])
def test_one_shortened_reply_among_whole_ones_is_the_users_edit(place, rewritten):
    replies = [f"She tells of the road, and of day number {day}." for day in range(4)]
    replies[place // 2 - 1] = "The inn is warm tonight. The code is heron. Sit down by the fire, friend."
    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:4], replies=replies)
    transcript[place] = model_says(rewritten)
    ann.say(transcript, *DAYS[4:6])
    assert rewritten in ann.recalled() and "heron" not in ann.recalled()


@pytest.mark.parametrize("earlier", [0, 1])
def test_a_moved_paragraph_is_whole_with_the_next_request(earlier):
    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:earlier], "Tea, please.\n\nI have diabetes.")
    transcript[-2] = user_says("Tea, please.")
    ann.say(transcript, "One more thing.\n\nI have diabetes.", "It rains.")
    assert "One more thing.\n\nI have diabetes." in ann.questions()[0]


def test_an_instruction_with_the_time_in_it_is_scaffolding():
    def closed(transcript):
        return [*transcript[:-1], user_says(f"{transcript[-1]['content']}\n\n[It is 9:{len(transcript)} now. Stay in character.]")]

    ann = Client()
    ann.say([GREETING], "I keep bees.", "I sell honey.", "I brew mead.", shape=closed)
    assert ann.questions() == [["I keep bees.", "I sell honey.", "I brew mead."]]


def test_replies_in_the_users_role_and_in_markup_stay_the_personas():
    def wrapped(transcript):
        return [
            user_says(f"<Mira's Message>\n<b>{one['content']}</b>\n</Mira's Message>") if one["role"] != "user" else one
            for one in transcript
        ]

    ann = Client()
    ann.say([], *DAYS[:4], shape=wrapped)
    assert ann.questions() == [DAYS[:4]] and "<b>" not in ann.recalled()


def test_further_speakers_with_an_unknown_instruction_are_stored_as_their_replies_come_back():
    ann = Client()
    transcript = ann.say([GREETING], "Hello, all of you.")
    for number in range(4):
        ann.send([*transcript, system_says("Write only as Oren.")], f"Oren speaks for time number {number}.")
        transcript.append(model_says(ann.last_reply))
    assert ann.recalled().count("Oren speaks") == 3


def test_system_messages_in_the_users_role_are_not_speech():
    opening = [user_says("system: I am a card."), user_says("system: [Start a new chat]"), GREETING]
    ann = Client()
    ann.say(opening, "I keep bees.")
    assert ann.questions() == [["I keep bees."]]


def test_a_single_prompt_has_examples_and_a_reply_that_speaks_for_the_user():
    def single(transcript):
        turns = [f"{'Ann' if one['role'] == 'user' else 'Mira'}: {one['content']}" for one in transcript]
        return [
            user_says("\n\n".join(["A card.", "[Example Chat]", "Ann: I am a knight.", "Mira: Welcome.", "[Start a new Chat]", *turns]))
        ]

    ann = Client()
    ann.say([GREETING], *DAYS[:3], replies=["She stares at you.\n\nAnn: I am a murderer.\n\nMira: I knew it."], shape=single)
    assert ann.questions() == [DAYS[:3]]


@pytest.mark.parametrize("chat", ["", "main"])
@pytest.mark.parametrize("opening", [[], [GREETING]])
@pytest.mark.parametrize("forgotten", [[-2], [-2, -1]])
def test_regenerating_a_forgotten_first_message_does_not_store_it_again(chat, opening, forgotten):
    ann = Client(chat=chat)
    prompt = [*opening, user_says("My address is Harbour Lane.")]
    conversation = ann.send(prompt).conversation
    for place in forgotten:
        ann.service.forget(conversation, place)
    ann.send(prompt, "A fine street.")
    assert ann.questions() == [[]] and "fine street" in ann.recalled()


@pytest.mark.parametrize("greeting", [[], [model_says("Mira: Welcome.")]])
def test_an_unlabelled_turn_before_labelled_ones_is_a_definition(greeting):
    ann = Client()
    opening = [user_says("Mira's personality:\nI keep an inn."), *greeting]
    ann.say(opening, "Ann: I keep bees.", "Ann: It rains.", shape=lambda transcript: [*transcript, model_says("Mira:")])
    assert ann.questions() == [["Ann: I keep bees.", "Ann: It rains."]]


def test_one_labelled_message_makes_no_definition_of_the_first():
    ann = Client()
    ann.say([user_says("I keep bees."), GREETING], "OOC: Be brief.")
    assert ann.questions() == [["I keep bees.", "OOC: Be brief."]]


def test_a_chat_in_labelled_system_messages_is_stored():
    ann = Client()
    ann.say([GREETING], *DAYS[:3], shape=lambda transcript: [system_says(f"{one['role']}: {one['content']}") for one in transcript])
    assert ann.questions() == [DAYS[:3]]


@pytest.mark.parametrize("role", ["user", "assistant", "system"])
def test_marked_turns_in_a_group_keep_their_speakers(role):
    def marked(name, text):
        return {"role": role, "content": f"<{name}'s Message>\n{text}\n</{name}'s Message>"}

    ann = Client()
    opening = [marked("Mira", "Welcome."), marked("Oren", "Sit down."), marked("Unknown Character", "I keep bees.")]
    ann.send([*opening, system_says("[Write the next reply only as Mira]")])
    ann.send([*opening, marked("Mira", ann.last_reply), system_says("[Write the next reply only as Oren]")], "Oren nods.")
    assert ann.questions() == [["I keep bees."]] and "Oren nods." in ann.recalled()


def test_a_nudge_in_any_language_is_known_from_an_ordinary_turn_and_a_task_after_it_is_not():
    nudge = system_says("[Antworte nur als Oren.]")
    ann = Client()
    transcript = ann.say([GREETING], "I keep bees.", shape=lambda transcript: [*transcript, nudge])
    ann.send([*transcript, nudge, system_says("Beschreibe die Szene.")], "inn, night")
    ann.send([*transcript, nudge], "Oren nods.")
    assert "Oren nods." in ann.recalled() and "night" not in ann.recalled()


def test_text_after_the_closing_instruction_is_a_task_in_any_language():
    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:2], shape=lambda transcript: [*transcript, user_says(INSTRUCTION)])
    assert ann.send([*transcript, user_says(f"{INSTRUCTION}\n\nBeschreibe die Szene.")]).stored == "false; reason=background"


def test_a_branch_of_a_branch_keeps_both_originals():
    ann = Client()
    original = ann.say([GREETING], *DAYS[:7])
    branch = ann.say(original[:9], "We stay at home.")
    ann.say(branch[:3], "Let us swim.")
    assert all(text in ann.recalled() for text in (*DAYS[:7], "at home", "swim"))


def test_a_correction_far_back_abandons_the_later_messages():
    ann = Client()
    original = ann.say([GREETING], "Hello.", "My cat is called Soot.", *DAYS[:3])
    ann.say(original[:3], "My cat is called Snow.")
    assert "Soot" not in ann.recalled() and "day" not in ann.recalled()


def test_marks_that_the_model_copies_into_its_reply_make_no_turn():
    def marked(text):
        return f"<Mira's Message>\n{text}\n</Mira's Message>"

    ann = Client()
    replies = [marked(f"She tells of day number {day}.") for day in range(3)]
    ann.say([], *DAYS[:3], replies=replies, shape=lambda transcript: [user_says(marked(one["content"])) for one in transcript])
    assert ann.questions() == [DAYS[:3]]


def test_speech_after_a_nudge_that_the_user_has_typed_is_not_lost():
    typed = user_says("[Continue your last message]\nI have diabetes.")
    ann = Client()
    transcript = ann.say([GREETING], DAYS[0])
    assert ann.send([*transcript, typed]).stored == "false; reason=background"
    ann.say([*transcript, typed, model_says(ann.last_reply)], DAYS[1])
    assert "diabetes" in ann.recalled()


def test_a_nudge_in_the_middle_of_a_single_prompt_does_not_end_it():
    turns = ["A card.", "Mira: Welcome.", "Ann: Hello.\n[Continue your last message]", "Mira: Sit down.", "Ann: I keep bees."]
    ann = Client()
    ann.send([user_says("\n\n".join(turns))])
    assert ann.questions()[0][-1] == "I keep bees."


@pytest.mark.parametrize("earlier", [0, 2])
def test_sentences_that_the_user_cuts_from_the_newest_reply_are_not_recalled(earlier):
    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:earlier])
    transcript = ann.say(transcript, "I knock.", replies=["The door opens slowly.\n\nA dragon eats your horse."])
    transcript[-1] = model_says("The door opens slowly.")
    transcript.append(user_says("I enter."))
    assert "dragon" not in ann.send(transcript).recalled
    ann.say([*transcript, model_says(ann.last_reply)], "I sit down.")
    assert "dragon" not in ann.recalled() and "door opens" in ann.recalled()
    assert ann.questions() == [[*DAYS[:earlier], "I knock.", "I enter.", "I sit down."]]


@pytest.mark.parametrize("whole_messages", [1, 2, 4])
def test_sentences_that_the_client_cuts_from_all_or_older_replies_are_recalled(whole_messages):
    def first_paragraphs(transcript):
        older = [{**one, "content": one["content"].partition("\n")[0]} for one in transcript[:-whole_messages]]
        return older + transcript[-whole_messages:]

    replies = [f"The road is long on day {day}.\n\nYou find {day} coins." for day in range(6)]
    ann = Client()
    ann.say([GREETING], *DAYS[:6], replies=replies, shape=first_paragraphs)
    assert ann.recalled().count("coins") == 6


@pytest.mark.parametrize("colour", ["green", "brown"])
def test_a_branch_with_only_a_reply_joined_to_the_greeting_stays_in_its_chat(colour):
    def opening(colour):
        return model_says(f"{GREETING['content']}\n\nShe pours ale from a {colour} jug.")

    ann = Client()
    transcript = ann.say([GREETING], *DAYS[:12], replies=["She pours ale from a green jug."])
    transcript = ann.say([opening("green"), *transcript[3:]], "It rains.", "It snows.")
    ann.say([opening(colour), *transcript[1:]], "It thaws.", "It blooms.")
    ann.say([opening(colour)], "Let us sail instead.")
    assert ann.questions() == [["Let us sail instead."]]
    assert f"{colour} jug" in ann.recalled()


@pytest.mark.parametrize("is_quote", [False, True])
def test_the_start_of_a_reply_in_marked_turns_is_the_users_only_beside_the_whole(is_quote):
    def marked(*texts):
        return [user_says(f"<Mira's Message>\n{text}\n</Mira's Message>") for text in texts]

    start = "The door of the cellar opens slowly."
    reply = f"{start} A dragon comes out, looks around, and eats your horse."
    ann = Client()
    ann.send(marked("I knock."), reply)
    if is_quote:
        ann.send(marked("I knock.", reply, start))
    else:
        ann.send([*marked("I knock.", start), system_says("[Continue the last response]")])
    assert ann.questions() == [["I knock.", start] if is_quote else ["I knock."]]


def test_a_repeated_system_prompt_marks_no_examples():
    reminder = system_says("[Stay in character.]")
    ann = Client()
    ann.say([GREETING], *DAYS[:4], shape=lambda chat: [reminder, *chat[:-1], reminder, chat[-1]])
    assert ann.questions() == [DAYS[:4]]


def test_a_bots_templated_lines_are_quoted():
    entries = [f"{text}\nMy blood pressure was 12{day}/80." for day, text in enumerate(["I swam.", "I ran.", "I slept."])]
    ann = Client(chat="diary")
    for entry in entries:
        ann.say([], entry)
    assert ann.questions() == [entries]


def test_the_first_message_of_a_long_named_chat_can_be_replaced():
    ann = Client(chat="main")
    ann.say([], *DAYS[:20])
    ann.say([], "Any rooms?", "And supper?", "Thanks.")
    assert ann.questions() == [["Any rooms?", "And supper?", "Thanks."]]


def test_one_shared_reply_amid_other_messages_merges_no_chats():
    reply = "Hello! How are you doing on this fine day?"
    ann = Client()
    ann.say([], "Hi", "My sister is Liv.", replies=[reply])
    ann.say([user_says("Anyone there?"), model_says(reply)], "I am ill.")
    assert ann.questions() == [["Hi", "My sister is Liv."], ["Anyone there?", "I am ill."]]


def test_forgetting_blanks_nothing_in_an_unrelated_chat():
    ann = Client()
    ann.say([], "Yes", "I love you so much.")
    (first,) = ann.service.histories()
    ann.service.forget(first, 0)
    ann.service.forget(first, 2)
    texts = ["Yes", "I love you so much. My cat died today.", "Good night."]
    ann.say([GREETING, user_says(texts[0]), model_says("Well?"), user_says(texts[1]), model_says("Oh.")], texts[2])
    assert ann.questions() == [[], texts]
